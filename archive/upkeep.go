package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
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
	counted    time.Time   // the last count that found all archived records in the source
	chainBytes int64       // the size of a restored file, at the last audit
	merged     storage.TID // earlier segments need no merge
	position   storage.TID // the end of the log at the last pass
	busyUntil  time.Time   // recent segments may need merging or deleting until then
	newestRun  string      // at the last pass
	repairs    int         // bases written because of damage, since the last successful verification
	nextRepair time.Time

	progress  bool      // the last attempt has stored parts of a base, or verified blobs
	stalls    int       // consecutive attempts that stored none
	postponed error     // why a routine base was given up
	nextBase  time.Time // when it is tried again

	verification *verifier   // one that an error has interrupted
	comparison   *comparison // nil unless one is unfinished
	reverified   time.Time   // the last one that replaced a result dated in the future
	differing    []blobUse   // the source no longer has their archived contents, or finds them damaged
	described    describedBlob
	disputes     []dispute

	accepted acceptedHashes // set while the base for an acceptance is written
}

// verifyDue returns when b must be verified: after it is written, and then weekly.
func (b *base) verifyDue() time.Time {
	if b.checked == 0 {
		return b.completed
	}
	return b.checkedAt().Add(week)
}

// scaled shortens a period in proportion to a very short retention.
func (s *session) scaled(period time.Duration) time.Duration {
	return min(period, max(s.cfg.Retention/2, time.Second))
}

// maintainUntil runs the periodic tasks: hourly, and more often after the start, so that a clone is
// noticed soon. It returns nil when ctx is done, or the reason why the run must end.
func (s *session) maintainUntil(ctx context.Context) error {
	ctx = loadhint.Background(ctx) // a base and a comparison read the whole database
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
		if failed = err != nil; !failed || s.upkeep.progress {
			retry.Reset()
		}
		if failed {
			delay = retry.Next()
			if !s.upkeep.hasBase && !s.upkeep.progress {
				delay = max(min(delay, time.Minute), time.Since(started))
			}
		}
		if at := s.upkeep.comparison; at != nil && (!failed || at.paused.After(started)) {
			delay = min(delay, comparisonSlice)
		}
		s.upkeep.progress = false
		recheck := s.recheck
		if len(s.upkeep.differing)+len(s.upkeep.disputes) == 0 && s.Status().LostBlobs == 0 && !s.state.hasMarks() {
			recheck = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-s.contested:
		case <-recheck:
			s.upkeep.audited = time.Time{}
		case request := <-s.acceptances:
			request.done <- s.storeAccepted(ctx, request.blobs)
			s.upkeep.audited = time.Time{} // so that the next pass verifies the base
		case <-time.After(delay):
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
	if hasWork := again || u.comparison != nil; !hasWork && time.Now().After(u.busyUntil) && time.Since(u.audited) < s.scaled(day) {
		return nil
	}
	if s.source.Term != 0 && runs[len(runs)-1].Term > s.source.Term { // fenced: the successor does the rest
		_, err := s.survey(ctx)
		return err
	}
	if time.Since(u.audited) >= s.scaled(day) {
		if err := errors.Join(s.recheckBlobs(ctx), s.recheckDisputes(ctx)); err != nil {
			return err
		}
	}
	// The other tasks continue without a new base, because they may make room for it.
	sv, err := s.ensureBase(ctx, true)
	if sv == nil || errors.Is(err, errDiverged) || u.progress {
		return err
	}
	err = errors.Join(err, s.verifyIfDue(ctx, sv))
	if s.cfg.NoExpire || errors.Is(err, errDiverged) {
		return err
	}
	if s.clones(sv) == nil {
		collect := time.Since(u.collected) >= s.scaled(day)
		deleted, expireErr := s.expire(ctx, collect)
		err = errors.Join(err, expireErr)
		if expireErr == nil && collect {
			u.collected = time.Now()
		}
		if deleted {
			if sv, expireErr = s.survey(ctx); expireErr != nil {
				return errors.Join(err, expireErr)
			}
		}
	}
	return errors.Join(err, s.merge(ctx, sv.history(sv.byID[s.run.id])))
}

// expire deletes old data, and reports whether there was any.
func (s *session) expire(ctx context.Context, collect bool) (deleted bool, err error) {
	report, err := s.a.expire(ctx, ExpireOptions{Retention: s.cfg.Retention}, collect)
	if report.Objects > 0 {
		s.log.Info("backup data expired", "objects", report.Objects, "bytes", report.Bytes)
		s.upkeep.nextBase = time.Time{}
	}
	if collect && report.Postponed != "" {
		s.log.Info("backup expiry postponed", "reason", report.Postponed)
	}
	return report.Objects > 0, err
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
	if current := sv.timelines[0]; sv.of[sv.byID[s.run.id]] != current || s.isOutrun(current) {
		sv.clashes = append(sv.clashes, clash{a: sv.history(sv.byID[s.run.id]), b: current, since: current.head.Started})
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
		if err := s.checkOffered(own.last); err != nil {
			return nil, err
		}
		own.last = max(own.last, position) // reveals the loss of the last segments
		if h = sv.history(own); len(h.bases) == 0 || h.newestBase() != nil {
			break
		}
	}
	s.upkeep.hasBase = len(h.bases) > 0
	s.state.describe(h)
	s.state.updateWentBackAlert(sv.undecidedTimelines(sv.of[sv.byID[s.run.id]]))
	clones := s.clones(sv)
	s.state.update(func(st *state) { st.clones = clones })
	return sv, nil
}

// ensureBase repairs what it can, and writes a base if the latest state cannot be restored or, if
// scheduled is set, when one is due. It returns a current survey, after an error too if it has one.
func (s *session) ensureBase(ctx context.Context, scheduled bool) (*survey, error) {
	u := &s.upkeep
	sv, err := s.survey(ctx)
	if err != nil {
		return nil, err
	}
	h := sv.history(sv.byID[s.run.id])
	s.a.recordClock(ctx, h)
	repairErr := s.repairDocuments(ctx, s.a, h, false)
	f, err := s.needBase(ctx, sv, h, scheduled)
	if f == nil {
		return sv, cmp.Or(err, repairErr)
	}
	if scheduled && !s.cfg.NoExpire && s.clones(sv) == nil { // so that the store needs room for only two bases
		_, _ = s.expire(ctx, false) // the caller tries again, and reports the error
	}
	u.audited = time.Time{} // if the base fails, the next pass must find the reason for it again
	if time.Now().Before(u.nextBase) && h.newestBase() != nil {
		return sv, u.postponed
	}
	if err := s.writeBase(ctx, sv, h, f); err != nil {
		return sv, err
	}
	if f.damage != nil { // a store that keeps damaging data must not receive a base every hour
		u.repairs++
		u.nextRepair = time.Now().Add(backoff.Delay(s.scaled(time.Hour), day, u.repairs))
	}
	if sv, err = s.survey(ctx); err == nil {
		_, err = s.audit(ctx, sv, sv.history(sv.byID[s.run.id]))
	}
	return sv, err
}

// needBase returns the findings of an audit if a base must be written now, and otherwise nil.
func (s *session) needBase(ctx context.Context, sv *survey, h *history, scheduled bool) (f *findings, err error) {
	u, b := &s.upkeep, h.newestBase()
	due := b == nil || h.awaitsBase() || len(u.accepted) > 0 || u.lacksMarks() || s.mayLackHiddenBlobs(ctx, h, b)
	if !due && scheduled {
		if due, err = s.baseDue(ctx, h, b); err != nil {
			return nil, err
		}
	}
	if !due && h.damage() == nil && time.Since(u.audited) < s.scaled(day) {
		return nil, nil
	}
	if f, err = s.audit(ctx, sv, h); err != nil {
		return nil, err
	}
	found, err := s.findLostBlob(ctx, sv, h, f)
	if err != nil {
		u.audited = time.Time{}
		return nil, err
	}
	if f.damage != nil {
		s.damaged(f.damage)
		u.audited = time.Time{}
		if time.Now().Before(u.nextRepair) {
			return nil, f.damage
		}
	}
	// Segments never change, so only a base can add a blob or remove a damage mark.
	improves := scheduled && (found || s.anyRepaired(ctx, f.marked) || s.anySettled(ctx, f.provisional))
	if due || f.damage != nil || improves {
		return f, nil
	}
	return nil, nil
}

// mayLackHiddenBlobs reports whether the database has encrypted records, and release 0.3.0 has written b
// or a later segment.
func (s *session) mayLackHiddenBlobs(ctx context.Context, h *history, b *base) bool {
	if !slices.ContainsFunc(h.runs, func(r *run) bool {
		return !r.AllBlobs && (slices.Contains(r.bases, b) || len(r.segments) > 0 && min(r.last, h.limits[slices.Index(h.runs, r)]) > b.through)
	}) {
		return false
	}
	root, err := s.source.Storage.LoadBefore(ctx, 0, storage.MaxTID)
	return err == nil && len(root.Data) > 0 && pickleref.Opaque(root.Data)
}

func (s *session) repairDocuments(ctx context.Context, a *Archive, h *history, all bool) error {
	return a.repairDocuments(ctx, h, all, !s.cfg.NoExpire, func(key string) { s.log.Warn("backup document written again", "key", key) })
}

func (s *session) damaged(err error) {
	s.log.Error("backup archive is damaged", "err", err)
	s.state.update(func(st *state) {
		st.damage = newError(ErrDamaged, `a new base is being written; "zeoraid backup verify -full" shows which earlier times are affected`, "%v", err)
	})
}

// baseDue reports whether a pack has made a new base worthwhile: to shorten a restore, or to let
// packed data expire. It allows one base a day.
func (s *session) baseDue(ctx context.Context, h *history, b *base) (bool, error) {
	age := s.a.age(h, b, time.Now())
	if age < min(day, s.cfg.Retention) {
		return false, nil
	}
	_, packedFurther, err := compare.FirstFrom(ctx, s.source.Storage, b.Horizon.tid()+1, storage.MaxTID)
	switch old := age > s.cfg.Retention; {
	case err != nil:
		return false, err
	case old && !packedFurther:
		return s.hasRemovedRecords(ctx, h, b)
	case old || !packedFurther:
		return packedFurther, nil
	}
	sizer, err := storage.Can[storage.Sizer](s.source.Storage)
	if err != nil {
		return false, nil
	}
	_, live, err := sizer.Size(ctx)
	return err == nil && s.upkeep.chainBytes > 2*live, err
}

// hasRemovedRecords reports whether the source has fewer records than a restore from b. A pack to the same
// time as the last one removes the objects that only other databases had kept, and leaves no other trace.
// The count reads the source's log, so it is repeated only weekly.
func (s *session) hasRemovedRecords(ctx context.Context, h *history, b *base) (bool, error) {
	if b.Horizon == 0 || time.Since(s.upkeep.counted) < s.scaled(week) {
		return false, nil
	}
	pieces, reach, _ := h.chain(b)
	removed := 0
	for info, err := range s.a.newPoint(h, b, pieces, reach).Metadata(ctx, 0, reach) {
		if err != nil {
			return false, onlyIf(!errors.Is(err, ErrDamaged), err) // the audit handles damage
		}
		removed += info.Records
	}
	// A transaction whose tid steps back can follow later ones, so the end is found here.
	for txn, err := range s.source.Storage.Iterate(loadhint.IgnoreBlobs(ctx), 0, storage.MaxTID) {
		if err != nil {
			return false, err
		}
		if txn.TID > reach && !txn.StepsBack {
			break
		}
		for _, err := range txn.Records {
			removed--
			if err != nil {
				return false, err
			}
		}
	}
	if removed <= 0 {
		s.upkeep.counted = time.Now()
	}
	return removed > 0, nil
}

// mustVerify reports whether a verification of b is due. A result that is dated in the future may be of any age.
func (u *upkeep) mustVerify(b *base) bool {
	if b.checked != 0 && inFuture(b.checkedAt()) {
		return time.Since(u.reverified) >= week
	}
	return b.checked == 0 || !time.Now().Before(b.verifyDue())
}

// verifyIfDue restores the latest state after each base, after an upgrade, and weekly. After an error that is not
// damage, the next call continues where this one stopped. At other times it continues a full comparison.
func (s *session) verifyIfDue(ctx context.Context, sv *survey) error {
	u, h := &s.upkeep, sv.history(sv.byID[s.run.id])
	b := h.newestBase()
	if b == nil || h.awaitsBase() {
		u.verification = nil
		return nil
	}
	if !u.mustVerify(b) && !sv.needsFullComparison() {
		u.verification = nil
		return s.continueComparison(ctx, h, b)
	}
	if v := u.verification; v == nil || v.point.base.prefix != b.prefix || time.Since(v.started) > week {
		var err error
		if u.verification, err = s.newVerification(ctx); err != nil {
			return fmt.Errorf("verify: %w", err)
		}
	}
	v := u.verification
	hashed := v.report.Blobs
	err := v.restore(ctx)
	u.progress = v.report.Blobs > hashed
	if err == nil {
		err = s.repairBlobs(ctx, v.badBlobs)
	}
	if err == nil {
		err = v.recheckBlobs(ctx)
	}
	if err == nil && v.full {
		err = s.startComparison(ctx, v)
	} else if err == nil {
		err = s.compareBlobs(ctx, v.point)
	}
	s.addDisputes(v.disputes...)
	if err = s.renewIfOutdated(cmp.Or(s.checkGeneration(), err)); err != nil && !errors.Is(err, ErrDamaged) {
		return fmt.Errorf("verify: %w", err)
	}
	if err != nil {
		s.damaged(err)
	} else if v.full { // the result may be stored in spite of an error
		u.comparison = v.unfinished
	}
	if err := v.record(ctx, err, result{Differing: u.differing, Disputed: u.disputes}); err != nil {
		return err
	}
	u.verification = nil
	if err != nil {
		return fmt.Errorf("verify: %w", err)
	}
	s.log.Info("backup verified", "run", s.run.id, "tid", v.point.TID)
	if inFuture(b.checkedAt()) {
		u.reverified = time.Now()
	}
	u.repairs, u.nextRepair = 0, time.Time{}
	s.requestMarks()
	s.state.update(func(st *state) { st.Verified, st.verifyDue, st.damage = time.Now(), time.Now().Add(week), nil })
	return nil
}

// newVerification opens the archive as another machine would, and repairs the damaged documents that
// the session's cache hides.
func (s *session) newVerification(ctx context.Context) (*verifier, error) {
	if _, err := s.a.repairDocument(ctx, &s.a.header, !s.cfg.NoExpire); err != nil {
		return nil, err
	}
	a, err := s.a.reopen(ctx)
	if err != nil {
		return nil, err
	}
	for key := range s.documents.Range { // so that the next pass sees what this one sees
		if _, keep := key.(unrecordedKey); !keep {
			s.documents.Delete(key)
		}
	}
	c, err := a.loadCatalog(ctx)
	if err == nil {
		err = s.checkRuns(c.runs)
	}
	if err != nil {
		return nil, err
	}
	h := c.history(c.byID[s.run.id])
	if err := s.repairDocuments(ctx, a, h, true); err != nil {
		s.log.Warn("backup document not repaired", "err", err) // a restore does not need the repair
	}
	b := h.newestBase()
	if b == nil {
		return nil, cmp.Or(h.damage(), errors.New("no base is complete"))
	}
	v := a.newVerifier(VerifyOptions{Source: s.source.Storage})
	v.ofArchiver, v.full = true, c.needsFullComparison()
	v.choose(h, b)
	return v, nil
}
