package raidstorage

// A logReader reads the source log during a resync, or during replication to a follower. This file decides which backend is
// read, and which backend takes over if that source fails. recovery_log.go reads the log of one source.
//
// A copy may rotate among several sources, but only among those that were packed alike. Otherwise it could mix
// histories: a record from a backend that still has it, followed by the log of one that has removed both the record
// and the object's later deletion, would resurrect the object. Packs exclude recoveries, so a source's pack state
// cannot change.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

var (
	// errPackedDifferently means that no remaining source was packed like the ones read so far.
	// The target must be compared again with a new source.
	errPackedDifferently = errors.New("the remaining backends were packed differently from the previous resync source")
	// errOnlyOldBlobs means that only sources with MayHaveOldBlobs remain. The target must be compared again, which
	// sets MayHaveOldBlobs for the target too.
	errOnlyOldBlobs = errors.New("the remaining backends may have outdated blobs")
)

// packState is what the sources of one copy must have in common.
type packState struct {
	hasLastPack bool // the mirror's last pack succeeded on the source
	horizon     TID  // the source's last packed transaction
}

// logReader reads the log for one target. It is not safe for concurrent use.
type logReader struct {
	m      *Mirror
	target string

	known         map[*session]packState
	failed        map[*session]bool // excluded from further reads
	causedRestart map[*session]bool // the failed sources that have already made the copy start over
	chosenState   *packState        // nil until the first source is chosen
	// takesOldBlobs means that every usable source had MayHaveOldBlobs when the first source was chosen.
	takesOldBlobs bool
	rotation      int // selects the source at which Next begins

	latest *session // the source of the latest call of Log
	scan   logScan  // the timing of that call
	damage damageSearch
}

// newLogReader returns a reader for a copy to the named backend.
func newLogReader(m *Mirror, target string) *logReader {
	return &logReader{
		m: m, target: target,
		known: make(map[*session]packState), failed: make(map[*session]bool), causedRestart: make(map[*session]bool),
	}
}

// serving returns the in-sync backends, the most trusted first. The result must not be modified.
func (r *logReader) serving() []*session { return r.m.view.Load().readers() }

// sourcesMayDiffer reports whether the sources may differ. The copy then does not rotate (rule R9).
func (r *logReader) sourcesMayDiffer() bool { return r.m.view.Load().ranked != nil }

// Discover determines the pack state of the serving backends that are not known yet, with read
// deadlines. A backend that fails is not a source. The caller must not hold the commit slot.
func (r *logReader) Discover(ctx context.Context) error {
	var lastErr error
	for _, s := range r.serving() {
		if _, known := r.known[s]; known || r.failed[s] {
			continue
		}
		horizon, err := r.readHorizon(ctx, s)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.Suspect(ctx, s, err)
			lastErr = &BackendError{Backend: s.Name(), Op: "iterate", Err: err}
			continue // retried in the next round
		}
		r.known[s] = packState{hasLastPack: !s.b.entry().Unpacked, horizon: horizon}
	}
	if lastErr != nil && !slices.ContainsFunc(r.serving(), r.usable) {
		return lastErr
	}
	return nil
}

// readHorizon returns the last packed transaction of s, or the recorded pack time if a bad sector hides that transaction.
func (r *logReader) readHorizon(ctx context.Context, s *session) (TID, error) {
	horizon, err := compare.PackHorizon(ctx, s.storage)
	if r.IsUnreadableOnOnlySource(err) && !s.b.entry().Unpacked {
		return r.m.membership().PackHorizon, nil
	}
	return horizon, err
}

func (r *logReader) usable(s *session) bool {
	_, known := r.known[s]
	return known && !r.failed[s]
}

// Next returns the next source to read from, rotating among the sources that were packed alike. The first call
// prefers a source that is not marked unpacked. It returns [errPackedDifferently] or [errOnlyOldBlobs] if no matching
// source is left.
func (r *logReader) Next() (*session, error) {
	serving := r.serving()
	if len(serving) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	if r.chosenState == nil {
		r.takesOldBlobs = !slices.ContainsFunc(r.withCurrentBlobs(serving), r.usable)
	}
	all := r.eligible()
	if !slices.ContainsFunc(all, r.usable) && slices.ContainsFunc(serving, r.usable) {
		return nil, errOnlyOldBlobs
	}
	r.rotation++
	if r.sourcesMayDiffer() {
		r.rotation = 0
	}
	var fallback *session  // the first usable source that does not match
	hasNewBackend := false // a backend has joined since Discover
	for i := range all {
		s := all[(r.rotation+i)%len(all)]
		state, known := r.known[s]
		if !known && !r.failed[s] {
			hasNewBackend = true
		}
		if !r.usable(s) {
			continue
		}
		matchesChosen := r.chosenState != nil && *r.chosenState == state
		isGoodFirstChoice := r.chosenState == nil && state.hasLastPack
		if matchesChosen || isGoodFirstChoice {
			r.rotation += i
			r.chosenState = &state
			return s, nil
		}
		if fallback == nil {
			fallback = s
		}
	}
	switch {
	case hasNewBackend && r.chosenState != nil: // the recovery starts over, and then discovers the new backend
		return nil, errPackedDifferently
	case fallback == nil:
		return nil, &UnavailableError{InSync: len(all), Need: 1, Err: errors.New("no in-sync backend could be read")}
	case r.chosenState != nil:
		return nil, errPackedDifferently
	}
	r.chosenState = new(r.known[fallback])
	return fallback, nil
}

// eligible returns the serving backends whose blobs the target may get.
func (r *logReader) eligible() []*session {
	if r.takesOldBlobs {
		return r.serving()
	}
	return r.withCurrentBlobs(r.serving())
}

func (r *logReader) withCurrentBlobs(all []*session) []*session {
	return slices.DeleteFunc(slices.Clone(all), func(s *session) bool { return s.b.entry().MayHaveOldBlobs })
}

// StartOver lets [logReader.Next] choose among all usable sources again. The target must then be compared again.
func (r *logReader) StartOver() { r.chosenState = nil }

// All returns the sources among which [logReader.Next] rotates. Call it only after Next has succeeded.
func (r *logReader) All() []*session {
	all := slices.DeleteFunc(slices.Clone(r.eligible()), func(s *session) bool { return !r.usable(s) || r.known[s] != *r.chosenState })
	if r.sourcesMayDiffer() && len(all) > 1 {
		return all[:1]
	}
	return all
}

// StandIns returns the other usable backends that were packed like source.
func (r *logReader) StandIns(source *session) []*session {
	return slices.DeleteFunc(slices.Clone(r.serving()), func(s *session) bool {
		return s == source || !r.usable(s) || r.known[s] != r.known[source]
	})
}

// HasOther reports whether another backend than source is usable, however it was packed.
func (r *logReader) HasOther(source *session) bool {
	return slices.ContainsFunc(r.serving(), func(s *session) bool { return s != source && r.usable(s) })
}

// Horizon returns the last packed transaction of source.
func (r *logReader) Horizon(source *session) TID { return r.known[source].horizon }

// AreUnpacked reports whether the chosen sources have missed the mirror's last pack.
func (r *logReader) AreUnpacked() bool { return r.chosenState != nil && !r.chosenState.hasLastPack }

// MayHaveOldBlobs reports whether the chosen sources may have blobs of an earlier generation.
func (r *logReader) MayHaveOldBlobs() bool { return r.takesOldBlobs }

// ShouldRotate reports whether to leave the source of [logReader.Log] for the next. A sole source is read continuously, which
// saves a seek per chunk. A source with Near set is also read continuously, so that the log does not cross the network again.
func (r *logReader) ShouldRotate() bool {
	if r.sourcesMayDiffer() {
		return !slices.Contains(r.All(), r.latest)
	}
	n := 0
	for _, s := range r.serving() {
		if r.usable(s) && *r.chosenState == r.known[s] {
			n++
			if s == r.latest && s.b.cfg.Near {
				return false
			}
		}
	}
	return n != 1 // with none, the current source has left, and Next decides what follows
}

// Exclude stops the use of s as a source.
func (r *logReader) Exclude(s *session) { r.failed[s] = true }

// Suspect probes source after an error that source may have caused, so that a broken source is
// degraded and reopened. Without reads or commits, nothing else might notice, and every attempt
// would fail in the same way. A source that has timed out is excluded instead, if another backend
// serves. The caller must not hold the commit slot.
func (r *logReader) Suspect(ctx context.Context, source *session, err error) {
	switch {
	case ctx.Err() != nil: // the caller has canceled, so err says nothing about source
	case guard.IsTimeout(err) && source.replica.Caused(err) && len(r.serving()) > 1: // a probe would cost another timeout
		r.Exclude(source)
	default:
		_, _ = onWorker(ctx, r.m, "read", source, source.storage.LastTID)
	}
}

// Avoid excludes the source that caused err, and reports whether the copy can start over with another source.
func (r *logReader) Avoid(err error) bool {
	for s := range r.known {
		if r.causedRestart[s] {
			continue
		}
		isCulprit := s.replica.Caused(err) || compare.Blames(err, s.Name())
		if !isCulprit {
			continue
		}
		r.Exclude(s)
		r.causedRestart[s] = true
		return slices.ContainsFunc(r.serving(), r.usable)
	}
	return false
}
