package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
)

// upkeep is the schedule of a session's periodic tasks.
type upkeep struct {
	hasBase    bool
	checked    time.Time   // the last listing by Sync that found the latest state restorable
	audited    time.Time   // the last audit
	collected  time.Time   // the last search for unused blobs
	chainBytes int64       // the size of a restored file, at the last audit
	merged     storage.TID // earlier segments need no merge
	position   storage.TID // the end of the log at the last pass
	busyUntil  time.Time   // recent segments may need merging or deleting until then
	newestRun  string      // at the last pass
	repairs    int         // bases written because of damage, since the last successful verification
	nextRepair time.Time
}

// verifyDue returns when b must be verified: after it is written, and then weekly.
func (b *base) verifyDue() time.Time {
	if b.checked == 0 {
		return b.completed
	}
	return b.checked.Time().Add(week)
}

// scaled shortens a period in proportion to a very short retention.
func (s *session) scaled(period time.Duration) time.Duration {
	return min(period, max(s.cfg.Retention/2, time.Second))
}

// maintainUntil runs the periodic tasks: hourly, and more often after the start, so that a clone is
// noticed soon. It returns nil when ctx is done, or the reason why the run must end.
func (s *session) maintainUntil(ctx context.Context) error {
	period := s.scaled(time.Hour)
	next := backoff.Backoff{Min: min(2*s.cfg.Interval, period), Max: period}
	retry := backoff.Backoff{Min: min(s.cfg.Interval, time.Second), Max: period}
	for failed := false; ; {
		started := time.Now()
		err := s.maintain(ctx, failed)
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, errDiverged) {
			return err
		}
		s.state.report(taskUpkeep, err)
		delay := next.Next()
		if failed = err != nil; !failed {
			retry.Reset()
		} else if delay = retry.Next(); !s.upkeep.hasBase {
			delay = max(min(delay, time.Minute), time.Since(started))
		}
		if backoff.Sleep(ctx, delay) != nil {
			return nil
		}
	}
}

// maintain runs the tasks that are due. For an idle source it only lists the runs.
func (s *session) maintain(ctx context.Context, again bool) error {
	u := &s.upkeep
	runs, err := s.a.loadRuns(ctx)
	if err != nil {
		return err
	}
	if err := s.checkRuns(runs); err != nil {
		return err
	}
	if position, newest := s.position(), runs[len(runs)-1].id; position != u.position || newest != u.newestRun {
		u.position, u.newestRun, u.busyUntil = position, newest, time.Now().Add(4*time.Hour)
	}
	if !again && time.Now().After(u.busyUntil) && time.Since(u.audited) < s.scaled(day) {
		return nil
	}
	sv, err := s.ensureBase(ctx, true)
	if err != nil {
		return err
	}
	err = s.verifyIfDue(ctx, sv)
	if s.cfg.NoExpire {
		return err
	}
	err = errors.Join(err, s.merge(ctx, sv.history(sv.byID[s.run.id])))
	if s.clones(sv) == nil {
		collect := time.Since(u.collected) >= s.scaled(day)
		report, expireErr := s.a.expire(ctx, ExpireOptions{Retention: s.cfg.Retention}, collect)
		if report.Objects > 0 {
			s.log.Info("backup data expired", "objects", report.Objects, "bytes", report.Bytes)
			_, surveyErr := s.survey(ctx)
			expireErr = errors.Join(expireErr, surveyErr)
		}
		if err = errors.Join(err, expireErr); expireErr == nil && collect {
			u.collected = time.Now()
		}
	}
	return err
}

// checkRuns ends the run if it is no longer in the archive, or the archive has been adopted.
func (s *session) checkRuns(runs []*run) error {
	i := slices.IndexFunc(runs, func(r *run) bool { return r.id == s.run.id && !r.unknown })
	if i < 0 {
		return fmt.Errorf("%w: runs/%s.json is missing or damaged", errDiverged, s.run.id)
	}
	if slices.ContainsFunc(runs[i+1:], func(r *run) bool { return r.Adopt || !r.unknown && r.Source != s.source.ID }) {
		return fmt.Errorf("%w: the archive has been adopted", errDiverged)
	}
	return nil
}

// clones returns an error if another server is writing another timeline. A running server that is
// not on the current timeline has a clone even if it has committed nothing since.
func (s *session) clones(sv *survey) error {
	if current := sv.timelines[0]; sv.of[sv.byID[s.run.id]] != current {
		sv.clashes = append(sv.clashes, clash{a: sv.of[sv.byID[s.run.id]], b: current, since: current.head.Started})
	}
	return sv.cloned(storage.MaxTID)
}

// survey lists the archive, and updates the status.
func (s *session) survey(ctx context.Context) (sv *survey, err error) {
	var h *history
	for range 2 { // a listing can miss a segment that is being written, and still see the next one
		position := s.position()
		if sv, err = s.a.survey(ctx); err != nil {
			return nil, err
		}
		if err := s.checkRuns(sv.runs); err != nil {
			return nil, err
		}
		own := sv.byID[s.run.id]
		own.last = max(own.last, position) // reveals the loss of the last segments
		if h = sv.history(own); len(h.bases) == 0 || h.newestBase() != nil {
			break
		}
	}
	s.upkeep.hasBase = len(h.bases) > 0
	s.state.describe(h)
	clones := s.clones(sv)
	s.state.update(func(st *state) { st.clones = clones })
	return sv, nil
}

// ensureBase writes a base if the latest state cannot be restored or, if scheduled is set, when
// one is due. It returns a current survey.
func (s *session) ensureBase(ctx context.Context, scheduled bool) (*survey, error) {
	u := &s.upkeep
	sv, err := s.survey(ctx)
	if err != nil {
		return nil, err
	}
	h := sv.history(sv.byID[s.run.id])
	b := h.newestBase()
	var damage error
	var recovered bool
	if b == nil || h.bases[len(h.bases)-1].failed() || time.Since(u.audited) >= s.scaled(day) {
		if damage, err = s.audit(ctx, sv, h); err != nil {
			return nil, err
		}
		recovered = scheduled && b != nil && s.hasLostBlob(ctx, h, b)
	}
	switch {
	case damage != nil:
		s.damaged(damage)
		if u.audited = (time.Time{}); time.Now().Before(u.nextRepair) {
			return sv, damage
		}
	case b == nil:
	case recovered: // segments never change, so only a base can add the blob
		u.audited = time.Time{} // retry if the base fails
	case !scheduled:
		return sv, nil
	default:
		if due, err := s.baseDue(ctx, b); !due {
			return sv, err
		}
	}
	if err := s.writeBase(ctx); err != nil {
		return nil, err
	}
	if damage != nil { // a store that keeps damaging data must not receive a base every hour
		u.repairs++
		u.nextRepair = time.Now().Add(backoff.Delay(s.scaled(time.Hour), day, u.repairs))
	}
	if sv, err = s.survey(ctx); err == nil {
		_, err = s.audit(ctx, sv, sv.history(sv.byID[s.run.id]))
	}
	return sv, err
}

// hasLostBlob reports whether the source now has a blob that the chain of b records as lost.
func (s *session) hasLostBlob(ctx context.Context, h *history, b *base) (found bool) {
	loader, err := storage.Can[storage.BlobLoader](s.source.Storage)
	if err != nil || s.Status().LostBlobs == 0 {
		return false
	}
	pieces, reach, _ := h.chain(b)
	// The audit reports an unreadable chain, and the next one is followed by another search.
	_ = s.a.newPoint(h, b, pieces, reach, false).walk(ctx, 0, reach, false, func(_ *contents, e *entry, _ int64) bool {
		found = slices.ContainsFunc(e.Blobs, func(ref blobRef) bool {
			oid, err := storage.ParseOID(ref.OID)
			if ref.Key != "" || err != nil {
				return false
			}
			blob, err := loader.OpenBlob(ctx, oid, e.TID.tid())
			return err == nil && blob.Close() == nil
		})
		return !found
	})
	return found
}

func (s *session) damaged(err error) {
	s.log.Error("backup archive is damaged", "err", err)
	s.state.update(func(st *state) {
		st.damage = newError(ErrDamaged, `a new base is being written; "zeoraid backup verify -full" shows which earlier times are affected`, "%v", err)
	})
}

// baseDue reports whether a pack has made a new base worthwhile: to shorten a restore, or to let
// packed data expire. It allows one base a day.
func (s *session) baseDue(ctx context.Context, b *base) (bool, error) {
	age := time.Since(b.completed)
	if age < min(day, s.cfg.Retention) {
		return false, nil
	}
	if _, packed, err := compare.FirstFrom(ctx, s.source.Storage, b.Horizon.tid()+1, storage.MaxTID); err != nil || !packed {
		return false, err
	}
	if age > s.cfg.Retention {
		return true, nil
	}
	sizer, err := storage.Can[storage.Sizer](s.source.Storage)
	if err != nil {
		return false, nil
	}
	_, live, err := sizer.Size(ctx)
	return err == nil && s.upkeep.chainBytes > 2*live, err
}

// audit checks that the segments and blobs of the latest state are present, uploads missing blobs
// again, and determines which blobs writers may reuse. damage is what only a new base can repair.
func (s *session) audit(ctx context.Context, sv *survey, h *history) (damage, err error) {
	own := len(h.bases) > 0
	if !own { // a new timeline can reuse the blobs of the previous one
		i := slices.IndexFunc(sv.timelines, func(h *history) bool { return len(h.bases) > 0 })
		if i >= 0 {
			h = sv.timelines[i]
		}
	}
	stored, err := s.a.listBlobs(ctx)
	if err != nil {
		return nil, err
	}
	known := make(map[blobHash][8]byte)
	var sum Summary
	var since time.Time
	if n := len(h.bases); n > 0 {
		b := h.bases[n-1]
		if b.failed() { // the damage may be in any blob
			s.blobs.replace(nil)
			return onlyIf(own, fmt.Errorf("base %s failed its verification", b.prefix)), nil
		}
		since = b.completed
		pieces, reach, gap := h.chain(b)
		missing := make(map[blobName]blobUse)
		sum, err = s.a.newPoint(h, b, pieces, reach, false).summarize(ctx, func(tid storage.TID, ref blobRef) bool {
			if name := ref.name(); stored.has(ref) {
				known[name.hash] = name.suffix
			} else {
				missing[name] = blobUse{ref, tid} // the latest use is the least likely to be packed
				delete(stored, name)
			}
			return true
		})
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		if damage = onlyIf(own, cmp.Or(gap, err)); own {
			lost, err := s.repairBlobs(ctx, missing)
			if err != nil {
				return nil, err
			}
			damage = cmp.Or(damage, lost)
		}
	}
	for name, blob := range stored {
		if _, ok := known[name.hash]; !ok && blob.modified.After(since) { // such as those of an interrupted base
			known[name.hash] = name.suffix
		}
	}
	s.blobs.replace(known)
	if own {
		s.upkeep.audited, s.upkeep.chainBytes = time.Now(), sum.Bytes
		s.state.update(func(st *state) { st.LostBlobs = sum.LostBlobs })
	}
	return damage, nil
}

func onlyIf(condition bool, err error) error {
	if condition {
		return err
	}
	return nil
}

// blobUse is a blob and a transaction that stored it.
type blobUse struct {
	blobRef
	tid storage.TID
}

// repairBlobs uploads missing or corrupt blobs again. damage names one that it could not replace.
func (s *session) repairBlobs(ctx context.Context, blobs map[blobName]blobUse) (damage, err error) {
	loader, unsupported := storage.Can[storage.BlobLoader](s.source.Storage)
	for name, use := range blobs {
		oid, err := storage.ParseOID(use.OID)
		open := func(ctx context.Context) (io.ReadCloser, error) { return loader.OpenBlob(ctx, oid, use.tid) }
		var hash blobHash
		if err == nil && unsupported == nil {
			if hash, _, err = s.a.hashBlob(ctx, open, new(bytes.Buffer)); err != nil && !isA[*storage.NotFoundError](err) {
				return nil, err
			}
		}
		// A damaged object is deleted only now that the source is known to have the contents.
		if hash != name.hash || !s.removeBlob(ctx, use.Key) {
			damage = fmt.Errorf("blob %s is missing or corrupt, and cannot be replaced", use.Key)
			continue
		}
		blob, err := open(ctx)
		if err != nil {
			return nil, err
		}
		err = s.a.putBlob(ctx, use.Key, s.a.checkedBlob(blob, use.blobRef), use.Size)
		if blob.Close(); err != nil {
			return nil, err
		}
		s.log.Warn("backup blob uploaded again", "key", use.Key, "oid", oid, "tid", use.tid)
	}
	return damage, nil
}

// removeBlob reports whether key is free, after deleting its object if that is allowed.
func (s *session) removeBlob(ctx context.Context, key string) bool {
	body, err := s.a.store.Get(ctx, key)
	if err != nil {
		return true // if the store is failing, so does the upload
	}
	body.Close()
	return !s.cfg.NoExpire && s.a.store.Delete(ctx, key) == nil
}

// verifyIfDue restores the latest state after each base, and weekly.
func (s *session) verifyIfDue(ctx context.Context, sv *survey) error {
	h := sv.history(sv.byID[s.run.id])
	b := h.newestBase()
	if b == nil || b.checked != 0 && time.Now().Before(b.verifyDue()) {
		return nil
	}
	pieces, reach, _ := h.chain(b)
	v := s.a.newVerifier(VerifyOptions{Source: s.source.Storage})
	p := s.a.newPoint(h, b, pieces, reach, false)
	err := v.restore(ctx, p)
	if err == nil {
		var damage error
		if damage, err = s.repairBlobs(ctx, v.badBlobs); damage != nil {
			err = newError(ErrDamaged, "", "%v", damage)
		}
	}
	if err != nil && !errors.Is(err, ErrDamaged) {
		return fmt.Errorf("verify: %w", err)
	}
	if err := s.a.recordVerification(ctx, p, err); err != nil {
		return err
	}
	if err != nil {
		s.damaged(err)
		return fmt.Errorf("verify: %w", err)
	}
	s.log.Info("backup verified", "run", s.run.id, "tid", p.TID)
	s.upkeep.repairs, s.upkeep.nextRepair = 0, time.Time{}
	s.state.update(func(st *state) { st.Verified, st.verifyDue, st.damage = time.Now(), time.Now().Add(week), nil })
	return nil
}
