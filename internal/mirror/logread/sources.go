// Package logread reads a mirror's log for a copy of it: a resync, or the replication to a follower. It needs
// only the serving backends and the archives.
//
//	sources.go  which backend is read, and which takes over when that fails
//	log.go      the log of one source, with intact transactions in the place of damaged ones
//
// A copy may rotate among several sources, but only among those that were packed alike. Otherwise it could mix
// histories: a record from a backend that still has it, followed by the log of one that has removed both the record
// and the object's later deletion, would resurrect the object. Packs exclude recoveries, so a source's pack state
// cannot change.
package logread

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/storage"
)

// Backend is an open backend.
type Backend interface {
	comparable
	Name() string
	Replica() *guard.Replica
}

// storageOf returns the storage of b for the mirror's own work, whose failures do not degrade it.
func storageOf[B Backend](b B) *guard.Storage { return b.Replica().For(guard.Maintain) }

// Mirror is the mirror, as far as a [Reader] depends on it. Its results can change between calls.
type Mirror[B Backend] interface {
	// Serving returns the in-sync backends. The result must not be modified.
	Serving() []B
	Traits(B) Traits
	// LastTID returns the last acknowledged transaction.
	LastTID() storage.TID
	// PackHorizon returns the time of the mirror's last pack.
	PackHorizon() storage.TID
	// Archived returns the best version of the first archived transaction in a range, or nil. With an error, it
	// names the archive.
	Archived(ctx context.Context, from, through storage.TID) (_ *compare.Version, archive string, _ error)
	// Probe calls a backend, and degrades it if that fails.
	Probe(context.Context, B)
	// NoteDamage reports that a transaction of a backend is damaged.
	NoteDamage(B, storage.TID, error)
	Logger() *slog.Logger
}

// Traits is what makes a backend a better or a worse source.
type Traits struct {
	Near       bool // reading it does not use the network
	Unpacked   bool // the mirror's last pack has not succeeded on it
	Unverified bool // it may have blobs of an earlier generation
}

var (
	// ErrPackedDifferently means that no remaining source was packed like the ones read so far.
	// The target must be compared again with a new source.
	ErrPackedDifferently = errors.New("the remaining backends were packed differently from the previous resync source")
	// ErrUnverified means that the target must be compared again, and so be marked, before it gets such blobs.
	ErrUnverified = errors.New("the remaining backends may have outdated blobs")
)

// packState is what the sources of one copy must have in common.
type packState struct {
	even    bool        // the mirror's last pack succeeded on it
	horizon storage.TID // its last packed transaction
}

// Reader reads the log for one target. It is not safe for concurrent use.
type Reader[B Backend] struct {
	m      Mirror[B]
	target string

	known   map[B]packState
	failed  map[B]bool // excluded from further reads
	avoided map[B]bool // those of failed for which the copy has started over
	chosen  *packState // nil until the first source is chosen
	// takesUnverified means that no source with verified blobs was left when the first was chosen.
	takesUnverified bool
	turn            int

	latest B    // the source of the latest call of Log
	scan   scan // the timing of that call
	damage damageSearch
}

// New returns a reader for a copy to the named backend.
func New[B Backend](m Mirror[B], target string) *Reader[B] {
	return &Reader[B]{m: m, target: target, known: make(map[B]packState), failed: make(map[B]bool), avoided: make(map[B]bool)}
}

// Discover determines the pack state of the serving backends that are not known yet, with read
// deadlines. A backend that fails is not a source. The caller must not hold the commit slot.
func (r *Reader[B]) Discover(ctx context.Context) error {
	var last error
	for _, s := range r.m.Serving() {
		if _, known := r.known[s]; known || r.failed[s] {
			continue
		}
		horizon, err := r.readHorizon(ctx, s)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.Suspect(ctx, s, err)
			last = &storage.BackendError{Backend: s.Name(), Op: "iterate", Err: err}
			continue // retried in the next round
		}
		r.known[s] = packState{even: !r.m.Traits(s).Unpacked, horizon: horizon}
	}
	if last != nil && !slices.ContainsFunc(r.m.Serving(), r.usable) {
		return last
	}
	return nil
}

// readHorizon returns the last packed transaction of s, or the recorded pack time if a bad sector hides it.
func (r *Reader[B]) readHorizon(ctx context.Context, s B) (storage.TID, error) {
	horizon, err := compare.PackHorizon(ctx, storageOf(s))
	if r.MustBridge(err) && !r.m.Traits(s).Unpacked {
		return r.m.PackHorizon(), nil
	}
	return horizon, err
}

func (r *Reader[B]) usable(s B) bool {
	_, known := r.known[s]
	return known && !r.failed[s]
}

// Next returns the next source to read from, rotating among those that were packed alike. The first call
// prefers one that is not marked unpacked. It returns [ErrPackedDifferently] or [ErrUnverified] if no matching
// source is left.
func (r *Reader[B]) Next() (none B, _ error) {
	serving := r.m.Serving()
	if len(serving) == 0 {
		return none, &storage.UnavailableError{Need: 1}
	}
	if r.chosen == nil {
		r.takesUnverified = !slices.ContainsFunc(r.verified(serving), r.usable)
	}
	all := r.eligible()
	if !slices.ContainsFunc(all, r.usable) && slices.ContainsFunc(serving, r.usable) {
		return none, ErrUnverified
	}
	r.turn++
	var other B
	unknown := false // a backend has joined since Discover
	for i := range all {
		s := all[(r.turn+i)%len(all)]
		packed, known := r.known[s]
		unknown = unknown || !known && !r.failed[s]
		switch {
		case !r.usable(s):
		case r.chosen != nil && *r.chosen == packed, r.chosen == nil && packed.even:
			r.turn, r.chosen = r.turn+i, &packed
			return s, nil
		case other == none:
			other = s
		}
	}
	switch {
	case unknown && r.chosen != nil:
		return none, ErrPackedDifferently
	case other == none:
		return none, &storage.UnavailableError{InSync: len(all), Need: 1, Err: errors.New("no in-sync backend could be read")}
	case r.chosen != nil:
		return none, ErrPackedDifferently
	}
	r.chosen = new(r.known[other])
	return other, nil
}

// eligible returns the serving backends whose blobs the target may get.
func (r *Reader[B]) eligible() []B {
	if r.takesUnverified {
		return r.m.Serving()
	}
	return r.verified(r.m.Serving())
}

func (r *Reader[B]) verified(all []B) []B {
	return slices.DeleteFunc(slices.Clone(all), func(s B) bool { return r.m.Traits(s).Unverified })
}

// StartOver lets [Reader.Next] choose among all usable sources again. The target must then be compared again.
func (r *Reader[B]) StartOver() { r.chosen = nil }

// All returns the sources among which [Reader.Next] rotates, which must have succeeded before.
func (r *Reader[B]) All() []B {
	return slices.DeleteFunc(slices.Clone(r.eligible()), func(s B) bool { return !r.usable(s) || r.known[s] != *r.chosen })
}

// StandIns returns the other usable backends that were packed like source.
func (r *Reader[B]) StandIns(source B) []B {
	return slices.DeleteFunc(slices.Clone(r.m.Serving()), func(s B) bool {
		return s == source || !r.usable(s) || r.known[s] != r.known[source]
	})
}

// HasOther reports whether another backend than source is usable, however it was packed.
func (r *Reader[B]) HasOther(source B) bool {
	return slices.ContainsFunc(r.m.Serving(), func(s B) bool { return s != source && r.usable(s) })
}

// Horizon returns the last packed transaction of source.
func (r *Reader[B]) Horizon(source B) storage.TID { return r.known[source].horizon }

// AreUnpacked reports whether the chosen sources have missed the mirror's last pack.
func (r *Reader[B]) AreUnpacked() bool { return r.chosen != nil && !r.chosen.even }

// AreUnverified reports whether the chosen sources may have blobs of an earlier generation.
func (r *Reader[B]) AreUnverified() bool { return r.takesUnverified }

// ShouldRotate reports whether to leave the source of [Reader.Log] for the next. A sole source is read continuously, which
// saves it a seek per chunk. So is a near one, which saves the network a second copy of the log.
func (r *Reader[B]) ShouldRotate() bool {
	n := 0
	for _, s := range r.m.Serving() {
		if r.usable(s) && *r.chosen == r.known[s] {
			if n++; s == r.latest && r.m.Traits(s).Near {
				return false
			}
		}
	}
	return n != 1 // with none, the current source has left, and Next decides what follows
}

// Exclude stops the use of s as a source.
func (r *Reader[B]) Exclude(s B) { r.failed[s] = true }

// Suspect calls source after err, which may be its fault, so that a broken source is
// degraded and reopened. Without reads or commits, nothing else might notice, and every attempt
// would fail in the same way. The caller must not hold the commit slot.
func (r *Reader[B]) Suspect(ctx context.Context, source B, err error) {
	switch {
	case ctx.Err() != nil:
	case guard.IsTimeout(err) && source.Replica().Caused(err) && len(r.m.Serving()) > 1: // a probe would cost another timeout
		r.Exclude(source)
	default:
		r.m.Probe(ctx, source)
	}
}

// Avoid excludes the source whose failure err is, and reports whether the copy can start over with another.
func (r *Reader[B]) Avoid(err error) bool {
	for s := range r.known {
		if r.avoided[s] || !s.Replica().Caused(err) && !compare.Blames(err, s.Name()) {
			continue
		}
		r.Exclude(s)
		r.avoided[s] = true
		return slices.ContainsFunc(r.m.Serving(), r.usable)
	}
	return false
}
