package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// What backends with a garbage collection of their own drop of the last transaction. A ZEO
// server's FileStorage drops the whole transaction where all of its objects are garbage:
// after its next start its log would end earlier, and the mirror would take it for one that
// lacks what was acknowledged. Packs to before the last transaction would be safe, and free
// nothing of what it dropped: a site that deletes much and packs at once has the same size
// as before, however often it packs (K6).
//
// So the pack time of such backends may be the last transaction, or later, if that one has
// the root object, which is never garbage. If it has not, the root object is written again,
// unchanged, in a transaction of its own: the one before is not the last one any more.

// anchorDescription tells in the undo log what the transaction of anchor is.
const anchorDescription = "before a pack: the root object is written again, unchanged"

// packMargin keeps the pack time of storages that round it, such as ZEO servers,
// before a last transaction that they might drop: 10 ms.
const packMargin = TID(1<<32) / 6000

// packMarginTime is packMargin as a time.
const packMarginTime = 10 * time.Millisecond

// packTime returns the pack time for a pack that begins with v and writes nothing.
func (m *Mirror) packTime(v *view, asked TID) TID {
	through := min(asked, v.last)
	if m.hasNonNative(v) {
		through = min(through, v.last-min(v.last, packMargin))
	}
	return through
}

// hasNonNative tells whether a backend packs by its own decision.
func (m *Mirror) hasNonNative(v *view) bool {
	for _, s := range v.sessions {
		if !native(s) {
			return true
		}
	}
	return m.hasNonNativeFollower()
}

// anchor returns the pack time and the view to begin with. Where the last transaction cannot
// be anchored the pack goes on without: it frees less.
func (p *packRun) anchor(ctx context.Context) (*view, TID) {
	m := p.m
	v := m.view.Load()
	through := m.packTime(v, p.opts.Through)
	if p.opts.Decided || through == 0 || through == min(p.opts.Through, v.last) {
		return v, through
	}
	kept, err := writesRoot(ctx, m, v.last)
	if kept && !m.hasNonNativeFollower() { // those are packed to before their last transaction
		return v, min(p.opts.Through, v.last)
	}
	var anchor TID
	if err == nil {
		<-time.After(2 * packMarginTime) // the new transaction is to be later by more than the margin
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

// writesRoot tells whether a transaction has a revision of the root object.
func writesRoot(ctx context.Context, s Storage, tid TID) (bool, error) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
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

// anchorAttempts is how often a client may change the root object first.
const anchorAttempts = 5

// writeRootAgain commits the root object as it is.
func (m *Mirror) writeRootAgain(ctx context.Context, description string) (tid TID, err error) {
	for range anchorAttempts {
		var root Revision
		if root, err = m.LoadBefore(ctx, 0, MaxTID); err != nil {
			return 0, err
		}
		if tid, err = m.commitOwn(ctx, Meta{Description: []byte(description)}, 0, root); !isA[*ConflictError](err) {
			return tid, err
		}
	}
	return 0, err
}

// commitOwn commits a revision in a transaction that no client has made, so that the
// subscribers are told of it: servers know only what their clients commit.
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
	if !t.state.CompareAndSwap(txnVoted, txnEnded) { // by Close
		return 0, ErrClosed
	}
	err = m.finish(context.WithoutCancel(ctx), t, nil, func(err error) {
		if err == nil {
			m.notify(t.invalidation())
		}
	})
	t.m.throttle.settle(t, true)
	t.log.release()
	return t.meta.TID, err
}

// Backends that do not agree about what is garbage. By K1 what a later transaction links
// again is none, whenever that was. Python's FileStorage, which is behind a ZEO server,
// goes by what could be reached at the pack time: of what was written later it sees only
// what undoes something. Where both kinds are packed at one cut, its backends would lose
// objects that the others keep and that may be in use.
//
// So who finds the garbage tells at the same time what only later transactions keep
// (KeptFinder). If there is any the pack is refused before anything has changed, or, if the
// caller's pack time allows that, made to a later one, when those objects were linked. What
// is linked between that and the cut is known as garbage that is linked again. What Python
// keeps changes with undos only: after one the garbage is found anew.
//
// A backend with its own collection that follows is not packed then: it holds more than
// the others do, never less, and the record names it. With such backends only nobody can
// tell, as with one ZEO server alone.

var _ KeptFinder = (*Mirror)(nil)

// FindKept implements [KeptFinder] by delegating to one backend, like [Mirror.FindGarbage].
func (m *Mirror) FindKept(ctx context.Context, through TID, decide func(context.Context) error) (garbage, kept []OID, err error) {
	if err := supports[KeptFinder](m); err != nil {
		return nil, nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) error {
		finder, err := Can[KeptFinder](s.storage)
		if err == nil {
			garbage, kept, err = finder.FindKept(ctx, through, decide)
		}
		return err
	})
	return garbage, kept, err
}

// gcMismatchError refuses a pack that would leave the backends with different objects. It is an
// *InvalidError.
type gcMismatchError struct {
	refusal *InvalidError
	retry   bool  // another attempt may find none
	kept    []OID // what is in the way
}

func (e *gcMismatchError) Error() string { return e.refusal.Error() }

func (e *gcMismatchError) Unwrap() error { return e.refusal }

// Conclusive implements compare.Conclusive.
func (e *gcMismatchError) Conclusive() {}

// decide finds the garbage and makes the cut, if need be for a later pack time than at
// first. p.cut stays 0 if there is nothing to pack. If undos were in the way the last
// attempt refuses them: where the backends need long to prepare somebody undoes something
// in each.
func (p *packRun) decide(ctx context.Context) error {
	defer p.m.pipeline.noUndo.Store(false) // after the cut the record refuses them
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
			if err := p.m.pipeline.lock(ctx); err != nil { // what votes from here on is refused
				return err
			}
			p.m.pipeline.noUndo.Store(true)
			p.m.pipeline.unlock()
		}
	}
}

// garbageResult is what a GarbageFinder tells.
type garbageResult struct {
	garbage, kept []OID
	all           bool // kept is known
}

// find has s find the garbage, and, if somebody must know, what later transactions keep.
func (p *packRun) find(ctx context.Context, s *session, decide func(context.Context) error) (f garbageResult, err error) {
	if p.needKept {
		if finder, err := Can[KeptFinder](s.storage); err == nil {
			f.garbage, f.kept, err = finder.FindKept(ctx, p.through, decide)
			f.all = true
			return f, err
		}
	}
	finder, err := Can[GarbageFinder](s.storage)
	if err == nil {
		f.garbage, err = finder.FindGarbage(ctx, p.through, decide)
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

// acceptGarbage notes what was found, or refuses the pack.
func (p *packRun) acceptGarbage(f garbageResult) error {
	p.garbage, p.gcMayDiffer = f.garbage, !f.all || len(f.kept) > 0
	if p.mixed && len(f.kept) > 0 {
		return p.keptByLater(f.kept)
	}
	return nil
}

// keptByLater refuses the pack for the sake of objects that backends with an own collection
// would drop.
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

// maxLookedUp is how many of the objects in the way are looked up: who has packed lacks all
// of them that were not written again.
const maxLookedUp = 1000

// faultLacking degrades, after a pack that was interrupted, the backends that lack what is
// in the way of making it again: they have packed, and those objects were linked again
// since. It returns nil if there are none, or all are needed. Nothing is packed meanwhile.
func (p *packRun) faultLacking(ctx context.Context, kept []OID) error {
	m := p.m
	if m.unfinished() == nil {
		return nil
	}
	v := m.view.Load()
	lacks := make(map[*session]*DifferenceError)
	for _, oid := range kept[:min(len(kept), maxLookedUp)] {
		serials, err := compare.SerialsAt(ctx, m.env(), v.sessions, oid, v.last+1)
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

// undoneSince tells whether an undo may have changed, since the garbage was found, what
// Python keeps. The commit slot is held.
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

// linkedAgain takes what was linked since the garbage was found out of it, or refuses the
// pack.
func (p *packRun) linkedAgain(linked []OID) error {
	p.gcMayDiffer = true
	if p.mixed {
		return p.keptByLater(linked)
	}
	p.garbage = slices.DeleteFunc(slices.Clone(p.garbage), func(oid OID) bool {
		_, ok := slices.BinarySearch(linked, oid)
		return ok
	})
	return nil
}

// hasFollower tells whether a backend follows.
func (m *Mirror) hasFollower() bool {
	return slices.ContainsFunc(m.snapshots(), func(s snapshot) bool { return s.role.Actual == RoleAsync })
}

// packComparison is what a comparison after a pack found (K4), by backend.
type packComparison struct {
	lacks map[*session]*DifferenceError // those that lack what others have
	keeps map[*session]*DifferenceError // those that hold what the pack should have dropped
	older map[*session]bool             // those that hold garbage of an earlier pack, which this one did not collect
	lost  map[*session]error            // those that failed while they were compared
	err   error                         // why it did not come to an end
}

// missingObjectsHint tells an operator what to do about a backend that lacks objects.
const missingObjectsHint = "backend was packed at a different time or is damaged: replace it with an empty storage and recover it" + verify.KeepOldHint

// compare compares what the backends hold as of the cut. Only memory for a few
// records is needed: they are walked side by side.
func (p *packRun) compare(ctx context.Context) *packComparison {
	c := &packComparison{lost: make(map[*session]error)}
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
		p.progress(true, func(pp *PackProgress) { pp.Phase = PackComparing })
		c.err = p.compareOnce(ctx, c, sessions)
		i := slices.IndexFunc(sessions, func(s *session) bool { return compare.Blames(c.err, s.Name()) })
		if i < 0 || ctx.Err() != nil {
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
	defer func() { p.progress(true, func(pp *PackProgress) { pp.Compared = compared }) }()
	return compare.WalkCurrent(ctx, p.m.env(), sessions, 0, func(oid OID, records []*Record) error {
		if err := pace.Wait(ctx, maxRecordBytes(records)); err != nil {
			return err
		}
		if compared++; compared%1024 == 0 {
			p.progress(false, func(pp *PackProgress) { pp.Compared = compared })
		}
		if compare.SameSerials(records) {
			return nil
		}
		// Commits go on: only what differs as of the cut counts.
		serials, err := compare.SerialsAt(ctx, p.m.env(), sessions, oid, p.cut+1)
		if err == nil {
			p.classify(c, sessions, oid, serials)
		}
		return err
	})
}

// compareRate is how many bytes of records are compared in a second, 0 for no bound.
func (p *packRun) compareRate() int64 {
	return cmp.Or(p.opts.CompareBytesPerSecond, p.m.cfg.CompareBytesPerSecond)
}

// maxRecordBytes is what records of one object count as: the longest of them.
func maxRecordBytes(records []*Record) int64 {
	most := 0
	for _, r := range records {
		if r != nil {
			most = max(most, len(r.Data))
		}
	}
	return int64(most)
}

// classify notes who is wrong about oid.
func (p *packRun) classify(c *packComparison, sessions []*session, oid OID, serials []TID) {
	if slices.Max(serials) == slices.Min(serials) {
		return
	}
	_, garbage := slices.BinarySearch(p.garbage, oid)
	garbage = garbage && slices.Max(serials) <= p.through // else it was written again, and that stays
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
			case p.opts.GC && p.through >= p.lastHorizon: // where those with an own collector know
				recordDifference(c.keeps, s, oid, serials[i], 0).Hint = leftOverHint
			default:
				c.older[s] = true
			}
		}
		return
	}
	// An object does not come from nothing: who has the latest revision is right.
	newest := slices.Max(serials)
	for i, s := range sessions {
		if serials[i] != newest {
			recordDifference(c.lacks, s, oid, serials[i], newest).Hint = missingObjectsHint
		}
	}
}

// onlyUnpackedHave tells whether all that have an object are backends whose pack
// failed, and nobody knows what they should have dropped.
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

// leftOverHint is about an object that an earlier pack has dropped elsewhere and that is
// no garbage here.
const leftOverHint = "the object was referenced again before an earlier pack removed it from this backend; " +
	"replace the other backends with empty storages and recover them, one at a time" + verify.KeepOldHint

// leftOver tells whether only those have an object, from before an earlier pack time,
// whose pack failed then. A pack to an earlier time, or without garbage collection,
// leaves it there.
func (p *packRun) leftOver(sessions []*session, serials []TID) bool {
	for i, s := range sessions {
		if serials[i] != 0 && (serials[i] > p.lastHorizon || !slices.Contains(p.prevUnpacked, s.b.cfg.Name)) {
			return false
		}
	}
	return true
}

// alive tells whether an object that is no garbage by p.garbage was linked again since
// the earlier pack: who decided has it, and did not find it to be garbage.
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
