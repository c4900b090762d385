package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// This file handles non-native backends, such as ZEO servers, which collect their own garbage, and
// the comparison after a pack. They differ from native backends in two ways.
//
// The last transaction (rule K6). Python's FileStorage removes a transaction entirely if all its
// objects are garbage. If that was the last one, the log ends earlier after a restart, and the
// backend appears to have lost an acknowledged commit. Packing to an earlier time is safe, but
// never frees what the last transaction unlinked. The pack time may therefore reach the last
// transaction only if that contains the root object, which is never garbage. Otherwise the mirror
// first commits the root object again, unchanged: the anchor.
//
// Objects that are referenced again. By rule K1, an object that a later transaction references is
// not garbage. Python's FileStorage considers only reachability at the pack time, plus later undos,
// so it could remove a live object that native backends keep. The finder therefore also reports the
// objects that only later transactions keep (KeptFinder). If there are any, the pack moves to a
// later time, as far as the caller allows, or is rejected before anything changes. References added
// between the search and the cut are treated in the same way. An undo changes what Python keeps, so
// it restarts the search.
//
// In that case an asynchronous non-native backend is not packed. It then holds more than the
// others, never less, and stays marked unpacked. A mirror without native backends cannot detect the
// case, just as a single ZEO server cannot.

// anchorDescription identifies the anchor transaction in the undo log.
const anchorDescription = "before a pack: the root object is written again, unchanged"

// packMargin is 10 ms. It keeps the pack time before the last transaction on storages that round
// the time, such as ZEO servers.
const packMargin = TID(1<<32) / 6000

// packMarginTime is packMargin as a duration.
const packMarginTime = 10 * time.Millisecond

// packTime returns the pack time for a pack that starts at v and writes no anchor.
func (m *Mirror) packTime(v *view, asked TID) TID {
	through := min(asked, v.last)
	if m.hasNonNative(v) {
		through = min(through, v.last-min(v.last, packMargin))
	}
	return through
}

// hasNonNative reports whether an in-sync or asynchronous backend collects its own garbage.
func (m *Mirror) hasNonNative(v *view) bool {
	for _, s := range v.sessions {
		if !native(s) {
			return true
		}
	}
	return m.hasNonNativeFollower()
}

// anchor returns the view and the pack time to start with, after committing an anchor if one is
// needed. If that commit fails, the pack proceeds with an earlier time and frees less.
func (p *packRun) anchor(ctx context.Context) (*view, TID) {
	m := p.m
	v := m.view.Load()
	through := m.packTime(v, p.opts.Through)
	if p.opts.Decided || through == 0 || through == min(p.opts.Through, v.last) {
		return v, through
	}
	kept, err := writesRoot(ctx, m, v.last)
	if kept && !m.hasNonNativeFollower() { // followers are always packed to before their last transaction
		return v, min(p.opts.Through, v.last)
	}
	var anchor TID
	if err == nil {
		<-time.After(2 * packMarginTime) // the anchor must be later by more than the margin
		anchor, err = m.writeRootAgain(ctx, anchorDescription)
	}
	if err != nil {
		if ctx.Err() == nil {
			m.cfg.Logger.Warn("pack keeps objects unlinked by the last transaction", "err", err)
		}
		return v, through
	}
	m.cfg.Logger.Info("rewrote the root object unchanged so that the pack removes objects unlinked by the last transaction", "tid", anchor)
	return m.view.Load(), min(p.opts.Through, v.last)
}

// writesRoot reports whether transaction tid contains a revision of the root object.
func writesRoot(ctx context.Context, s Storage, tid TID) (bool, error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
		if err != nil {
			return false, err
		}
		for r, err := range txn.Records {
			if err != nil || r.OID == 0 {
				return err == nil && r.Data != nil, err
			}
		}
	}
	return false, nil
}

// anchorAttempts limits the retries after conflicts on the root object.
const anchorAttempts = 5

// writeRootAgain commits the root object unchanged.
func (m *Mirror) writeRootAgain(ctx context.Context, description string) (tid TID, err error) {
	for range anchorAttempts {
		var root Revision
		if root, err = m.LoadBefore(ctx, 0, MaxTID); err != nil {
			return 0, err
		}
		if tid, err = m.commitOwn(ctx, Meta{Description: []byte(description)}, 0, root); !errtype.Is[*ConflictError](err) {
			return tid, err
		}
	}
	return 0, err
}

// commitOwn commits one revision on the mirror's own behalf.
func (m *Mirror) commitOwn(ctx context.Context, meta Meta, oid OID, rev Revision) (TID, error) {
	txn, err := m.Begin(ctx, meta)
	if err != nil {
		return 0, err
	}
	t := txn.(*mirrorTxn)
	if err = t.Store(ctx, oid, rev.Serial, rev.Data); err == nil {
		_, err = t.Vote(ctx)
	}
	if err != nil {
		return 0, errors.Join(err, t.Abort(context.WithoutCancel(ctx)))
	}
	return t.finishOwn(ctx)
}

// finishOwn finishes a voted transaction of the mirror itself. It notifies the subscribers, because
// a server otherwise learns only of its clients' commits.
func (t *mirrorTxn) finishOwn(ctx context.Context) (TID, error) {
	m := t.m
	if !t.state.CompareAndSwap(txnVoted, txnEnded) { // Close has aborted it
		return 0, ErrClosed
	}
	err := m.finish(context.WithoutCancel(ctx), t, nil, func(err error) {
		if err == nil {
			m.notify(t.invalidation())
		}
	})
	t.m.throttle.Settle(&t.ticket, true)
	t.log.release()
	return t.meta.TID, err
}

var _ KeptFinder = (*Mirror)(nil)

// FindKept serves a mirror that has this one as a backend. It implements [storage.KeptFinder] by
// delegating to one backend.
func (m *Mirror) FindKept(ctx context.Context, through TID, decide func(context.Context) error) (garbage, kept []OID, err error) {
	if err := supports[KeptFinder](m); err != nil {
		return nil, nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) (err error) {
		garbage, kept, err = s.storage.FindKept(ctx, through, decide)
		return err
	})
	return garbage, kept, err
}

// gcMismatchError rejects a pack that would leave the backends with different objects. It wraps an
// *InvalidError.
type gcMismatchError struct {
	refusal *InvalidError
	retry   bool  // another attempt may succeed at the same pack time
	kept    []OID // the objects that prevent the pack
}

func (e *gcMismatchError) Error() string { return e.refusal.Error() }

func (e *gcMismatchError) Unwrap() error { return e.refusal }

// Conclusive implements compare.Conclusive.
func (e *gcMismatchError) Conclusive() {}

// decide finds the garbage and makes the cut, moving to a later pack time if necessary. p.cut stays
// 0 if there is nothing to pack. If undos have forced restarts, they are rejected during the last
// attempt: with slow preparation, every attempt could otherwise meet one.
func (p *packRun) decide(ctx context.Context) error {
	defer p.m.pipeline.noUndo.Store(false) // after the cut, the membership record blocks undos
	undone := false
	for attempt := 1; ; attempt++ {
		err := p.attempt(ctx)
		apart, ok := errors.AsType[*gcMismatchError](err)
		if !ok {
			return err
		}
		if attempt == maxPrepares || !apart.retry && p.m.packTime(p.m.view.Load(), p.opts.Through) <= p.through {
			if lacks := p.faultLacking(ctx, apart.kept); lacks != nil {
				return lacks
			}
			return apart
		}
		p.m.cfg.Logger.Info("restarting pack", "tid", p.through, "err", err)
		if undone = undone || apart.retry; undone && attempt == maxPrepares-1 {
			if err := p.m.pipeline.lock(ctx); err != nil { // no undo may be between vote and finish
				return err
			}
			p.m.pipeline.noUndo.Store(true)
			p.m.pipeline.unlock()
		}
	}
}

// garbageResult is the result of a GarbageFinder or KeptFinder.
type garbageResult struct {
	garbage, kept []OID
	all           bool // kept is known
}

// find finds the garbage on s and, if p.needKept is set, the objects that only later transactions
// keep.
func (p *packRun) find(ctx context.Context, s *session, decide func(context.Context) error) (f garbageResult, err error) {
	defer func() { s.notePackError(ctx, err) }()
	if err := s.checkKnownDamage(ctx); err != nil {
		return f, err
	}
	if f.all = p.needKept && s.replica.Supports(reflect.TypeFor[KeptFinder]()); f.all {
		f.garbage, f.kept, err = s.storage.FindKept(ctx, p.through, decide)
	} else {
		f.garbage, err = s.storage.FindGarbage(ctx, p.through, decide)
	}
	return f, err
}

// eligibleFinders returns the backends that can find the garbage for this pack.
func (p *packRun) eligibleFinders() ([]*session, error) {
	if !p.needKept || !p.mixed {
		return p.eligible, nil
	}
	able := slices.DeleteFunc(slices.Clone(p.eligible), func(s *session) bool {
		_, err := Can[KeptFinder](s.storage)
		return err != nil
	})
	if len(able) == 0 {
		return nil, &UnsupportedError{Storage: p.m.cfg.Name, Capability: "KeptFinder"}
	}
	return able, nil
}

// acceptGarbage adopts f, or returns an error if non-native backends would remove more.
func (p *packRun) acceptGarbage(f garbageResult) error {
	p.garbage, p.gcMayDiffer = f.garbage, !f.all || len(f.kept) > 0
	if p.mixed && len(f.kept) > 0 {
		return p.keptByLater(f.kept)
	}
	return nil
}

// keptByLater returns the error for live objects that non-native backends would remove.
func (p *packRun) keptByLater(oids []OID) error {
	objects := fmt.Sprintf("object %v", oids[0])
	if n := len(oids) - 1; n > 0 {
		objects += fmt.Sprintf(" and %d more", n)
	}
	return &gcMismatchError{kept: oids, refusal: &InvalidError{Op: "pack", Reason: fmt.Sprintf(
		"%s: unreachable at %v, but referenced or rewritten by a later transaction; backends that collect garbage themselves, "+
			"such as ZEO servers, would remove it; pack to a later time, at which it was reachable again, or to an earlier time",
		objects, p.through)}}
}

// maxLookedUp limits the lookups in faultLacking. A sample is enough, because a packed backend
// lacks all such objects that were not rewritten.
const maxLookedUp = 1000

// faultLacking handles kept objects that prevent repeating an interrupted pack. Backends that lack
// them completed that pack before the objects were referenced again, and are degraded. faultLacking
// returns nil if there are no such backends, or if the quorums need them. No pack runs meanwhile.
func (p *packRun) faultLacking(ctx context.Context, kept []OID) error {
	m := p.m
	if m.unfinished() == nil {
		return nil
	}
	v := m.view.Load()
	lacks := make(map[*session]*DifferenceError)
	for _, oid := range kept[:min(len(kept), maxLookedUp)] {
		serials, err := compare.SerialsAt(ctx, v.sessions, oid, v.last+1)
		if err != nil {
			return err
		}
		for i, s := range v.sessions {
			if newest := slices.Max(serials); serials[i] != newest {
				recordDifference(lacks, s, oid, serials[i], newest).Hint = missingObjectsHint
			}
		}
	}
	if len(v.sessions)-len(lacks) < max(m.tunables().WriteQuorum, m.tunables().StartQuorum) {
		return nil
	}
	var errs *multierror.Error
	for s, lack := range lacks {
		errs = multi.Append(errs, &BackendError{Backend: s.b.cfg.Name, Op: "compare after interrupted pack", Err: lack})
		s.fault(lack)
	}
	return errs.ErrorOrNil()
}

// undoneSince returns an error if an undo since the search may have changed what an in-sync
// non-native backend keeps. A nil result holds only while the caller has the commit slot.
func (p *packRun) undoneSince() error {
	if !p.needKept || TID(p.m.pipeline.repeated.Load()) <= p.found {
		return nil
	}
	p.gcMayDiffer = true
	if !p.mixed {
		return nil
	}
	return &gcMismatchError{retry: true, refusal: &InvalidError{Op: "pack", Reason: "transactions were repeatedly undone during the pack; pack again"}}
}

// linkedAgain removes newly referenced objects from the garbage set, or rejects the pack if an
// in-sync non-native backend would still remove them.
func (p *packRun) linkedAgain(linked []OID) error {
	p.gcMayDiffer = true
	if p.mixed { // such a backend follows the references that an undo restores
		return cmp.Or(p.undoneSince(), p.keptByLater(linked))
	}
	p.garbage = slices.DeleteFunc(slices.Clone(p.garbage), func(oid OID) bool {
		_, ok := slices.BinarySearch(linked, oid)
		return ok
	})
	return nil
}

// hasFollower reports whether any backend is asynchronous.
func (m *Mirror) hasFollower() bool {
	return slices.ContainsFunc(m.snapshots(), func(s snapshot) bool { return s.role.Actual == RoleAsync })
}

// packComparison is the result of the comparison after a pack (rule K4).
type packComparison struct {
	lacks map[*session]*DifferenceError // backends that lack objects which others have
	keeps map[*session]*DifferenceError // backends that differ but stay in sync, as when they have kept garbage
	older map[*session]bool             // backends that still hold garbage from an earlier pack
	lost  map[*session]error            // backends that failed during the comparison
	err   error                         // why the comparison did not complete
}

// foundEqual reports whether the comparison was completed, and found no difference in s.
func (c *packComparison) foundEqual(s *session) bool {
	differs := c.lacks[s] != nil || c.keeps[s] != nil || c.older[s]
	return c.err == nil && !differs
}

// missingObjectsHint advises an operator about a backend that lacks objects.
const missingObjectsHint = "backend was packed at a different time or is damaged: replace it with an empty storage and recover it" + verify.KeepOldHint

// compare compares the backends' objects as of the cut.
func (p *packRun) compare(ctx context.Context) *packComparison {
	c := &packComparison{lost: make(map[*session]error)}
	if objects, ok := p.staysIdentical(ctx); ok {
		p.status.announce(func(pp *PackProgress) { pp.Phase, pp.Compared = PackComparing, objects })
		return c
	}
	m := p.m
	var sessions []*session
	for _, s := range p.sessions {
		if _, err := Can[RecordIterator](s.storage); err != nil {
			m.cfg.Logger.Warn("cannot compare backend after pack", "backend", s.b.cfg.Name, "err", err)
		} else if !s.dead.Load() {
			sessions = append(sessions, s)
		}
	}
	for {
		c.older = make(map[*session]bool)
		c.lacks, c.keeps = make(map[*session]*DifferenceError), make(map[*session]*DifferenceError)
		if len(sessions) < 2 {
			return c
		}
		p.status.announce(func(pp *PackProgress) { pp.Phase = PackComparing })
		c.err = p.compareOnce(ctx, c, sessions)
		i := slices.IndexFunc(sessions, func(s *session) bool { return compare.Blames(c.err, s.Name()) })
		if i < 0 || ctx.Err() != nil {
			c.excuseIntact(ctx, sessions)
			return c
		}
		c.lost[sessions[i]] = c.err // the others can be compared without it
		sessions[i].fault(c.err)
		sessions = slices.Delete(sessions, i, i+1)
		c.err = nil
	}
}

func (p *packRun) compareOnce(ctx context.Context, c *packComparison, sessions []*session) error {
	compared, pace := int64(0), deadline.Limiter{Rate: p.compareRate()}
	step := p.status.meter.Compare()
	total, _ := compare.SizeOf(ctx, sessions[0])
	defer func() { p.status.announce(func(pp *PackProgress) { pp.Compared = compared }) }()
	survey := compare.Survey[*session]{Env: p.m.env(), Rate: pace.Rate}
	defer survey.Close()
	survey.Scanned = func(bytes int64) error {
		step.Report(survey.Work(compared, total))
		return pace.Wait(ctx, bytes)
	}
	return survey.Walk(ctx, sessions, 0, func(row compare.Row) error {
		if err := pace.Wait(ctx, row.Read()); err != nil {
			return err
		}
		step.Report(survey.Work(compared, total))
		if compared++; compared%1024 == 0 {
			p.status.note(func(pp *PackProgress) { pp.Compared = compared })
		}
		if row.SameSerials() {
			return nil
		}
		// Commits continue, so only a difference as of the cut counts.
		serials, err := compare.SerialsOf(ctx, sessions, row, p.cut+1)
		if err == nil {
			p.classify(c, sessions, row.OID, serials)
		}
		return err
	})
}

// compareRate returns the comparison's rate limit in bytes per second, or 0 for none.
func (p *packRun) compareRate() int64 {
	return cmp.Or(p.opts.CompareBytesPerSecond, p.m.cfg.CompareBytesPerSecond)
}

// classify records in c which backends are wrong about oid.
func (p *packRun) classify(c *packComparison, sessions []*session, oid OID, serials []TID) {
	if slices.Max(serials) == slices.Min(serials) {
		return
	}
	_, garbage := slices.BinarySearch(p.garbage, oid)
	garbage = garbage && slices.Max(serials) <= p.through // an object that was rewritten later must stay
	if garbage || p.onlyUnpackedHave(sessions, serials) {
		for i, s := range sessions {
			if serials[i] != 0 && p.failed[s] == nil {
				recordDifference(c.keeps, s, oid, serials[i], 0)
			}
		}
		return
	}
	if p.leftOver(sessions, serials) && !p.alive(sessions, serials) {
		for i, s := range sessions {
			switch {
			case serials[i] == 0:
			case p.opts.GC && p.through >= p.lastHorizon: // non-native backends had the chance to collect it
				recordDifference(c.keeps, s, oid, serials[i], 0).Hint = leftOverHint
			default:
				c.older[s] = true
			}
		}
		return
	}
	// Only damage invents a revision (see excuseIntact), so the newest one is correct.
	newest := slices.Max(serials)
	for i, s := range sessions {
		if serials[i] != newest {
			recordDifference(c.lacks, s, oid, serials[i], newest).Hint = missingObjectsHint
		}
	}
}

// onlyUnpackedHave reports whether the garbage set is unknown and only backends whose pack failed
// have the object.
func (p *packRun) onlyUnpackedHave(sessions []*session, serials []TID) bool {
	if p.decided {
		return false
	}
	for i, s := range sessions {
		if serials[i] != 0 && p.failed[s] == nil {
			return false
		}
	}
	return true
}

// leftOverHint describes an object that an earlier pack removed from other backends, but that is
// not garbage on this one.
const leftOverHint = "the object was referenced again before an earlier pack removed it from this backend; " +
	"replace the other backends with empty storages and recover them, one at a time" + verify.KeepOldHint

// leftOver reports whether the object predates an earlier pack and exists only on backends that
// missed that pack. A pack to an earlier time, or without garbage collection, leaves it there.
func (p *packRun) leftOver(sessions []*session, serials []TID) bool {
	for i, s := range sessions {
		if serials[i] != 0 && (serials[i] > p.lastHorizon || !slices.Contains(p.prevUnpacked, s.b.cfg.Name)) {
			return false
		}
	}
	return true
}

// alive reports whether a leftover object was referenced again since the earlier pack: the finder
// has it, and did not report it as garbage.
func (p *packRun) alive(sessions []*session, serials []TID) bool {
	i := slices.Index(sessions, p.finder)
	return i >= 0 && serials[i] != 0 && p.through >= p.lastHorizon
}

func recordDifference(in map[*session]*DifferenceError, s *session, oid OID, serial, others TID) *DifferenceError {
	e := in[s]
	if e == nil {
		e = &DifferenceError{Backend: s.b.cfg.Name, OID: oid, Serial: serial, Others: others}
		in[s] = e
	}
	e.Count++
	return e
}
