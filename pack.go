package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
)

// A pack of a mirror (docs/rules.md, K1-K9, V6). Pack does not commute with commits:
// what is garbage is decided once, at one position of the commit order, the cut.
//
//	wait      until no recovery runs; from here on none begins (V6)
//	find      a native backend (GarbageFinder) reads what is garbage at the pack
//	          time; commits go on until it has read nearly everything. If others would
//	          drop more the pack ends here, or begins anew (pack_zeo.go)
//	cut       with the commit slot held: it reads the rest; the record is written,
//	          with the pack horizon, the lock and its holder, and all backends as
//	          unpacked; backends with a garbage collection of their own only (ZEO
//	          servers) are told to pack, and get Timeouts.PackSettle to begin (K3)
//	pack      commits go on; the native ones pack one after the other, each by the
//	          same set, the others meanwhile
//	          (this is for native backends that are not all StagedPackers; those prepare
//	          first, and switch at the cut, see pack_staged.go)
//	compare   the objects that all of them hold as of the cut (K4)
//	end       the record is written without the lock, and with those backends as
//	          unpacked that failed or were not there; those that lack an object
//	          which others have are degraded
//
// Invariants. While the record has the lock, or names a backend as unpacked that is
// in sync, the backends may hold different garbage and old revisions: then nobody is
// degraded for such a difference, a vote that they answer differently is refused, and
// so is every undo. From the cut on an undo at or before the pack horizon is refused,
// whatever a backend would still do (K5). The last transaction is never dropped: its
// records may be, but LastTID does not go back.
//
// Crash points. Before the record of the cut nothing has happened. After it each
// backend is packed or not, and none was compared; the next start takes the lock out of
// the record, leaves all backends marked as unpacked, and makes the pack again
// (pack.go). A backend marked so is compared object by object when it is
// recovered (recovery_align.go).

var _ GarbageFinder = (*Mirror)(nil)

// FindGarbage implements [GarbageFinder] by delegating to one backend. It allows a mirror to
// be a backend of another mirror.
func (m *Mirror) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) (garbage []OID, err error) {
	if err := supports[GarbageFinder](m); err != nil {
		return nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) error {
		finder, err := Can[GarbageFinder](s.storage)
		if err == nil {
			garbage, err = finder.FindGarbage(ctx, through, decide)
		}
		return err
	})
	return garbage, err
}

// findOnOneBackend has one backend find the garbage, and decide.
func (m *Mirror) findOnOneBackend(ctx context.Context, through TID, decide func(context.Context) error,
	find func(s *session, through TID, decide func(context.Context) error) error) error {
	v := m.view.Load()
	switch {
	case v.closed:
		return ErrClosed
	case len(v.sessions) == 0:
		return &UnavailableError{Need: 1}
	}
	through = min(through, v.last)
	able, err := compare.EligibleFinders(ctx, m.env(), v.sessions, through, v.last)
	if err != nil {
		return err
	}
	ctx, last := context.WithCancel(ctx)
	defer last()
	return compare.TryFinders(ctx, m.env(), able, func(ctx context.Context, s *session) error {
		decided := false
		err := find(s, through, func(ctx context.Context) error {
			decided = true
			if err := decide(ctx); err != nil {
				return err
			}
			return mayDecide(m.view.Load(), s)
		})
		if decided {
			last() // the caller decides once: if this one has failed nobody else is asked
		}
		return err
	})
}

// Pack implements [Packer]. All in-sync backends remove the same data. A pack and a resync
// are mutually exclusive, and Pack waits for running resyncs unless opts.NoWait is set.
// Reads and commits continue during the pack, but undo is rejected. Progress is reported in
// [Status] and in events.
//
// The pack time is capped at the last transaction. If all in-sync backends were already
// packed to a later time, Pack does nothing.
//
// A backend whose pack fails stays in sync and is named in the returned error, which may
// combine several errors. A backend that afterwards lacks an object that the others have is
// degraded.
//
// Backends that determine their own garbage, such as ZEO servers, must not remove the last
// transaction entirely. If that transaction does not contain the root object, Pack may
// therefore commit the root object again, unchanged.
//
// Such backends may also remove more than a [GarbageFinder] does: objects that were
// unreachable at the pack time and that a later transaction references again (see
// [KeptFinder]). If a mirror has both kinds of backend and such objects exist, Pack first
// tries some later pack times, as far as opts.Through allows. If that does not help, it
// changes nothing and returns an [*InvalidError] that names the first such object.
func (m *Mirror) Pack(ctx context.Context, opts PackOptions) error {
	if m.view.Load().closed {
		return ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := supports[Packer](m); err != nil {
		return err
	}
	if opts.Decided {
		if err := supports[GarbageFinder](m); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	p := &packRun{m: m, opts: opts, failed: make(map[*session]error)}
	err := p.run(ctx)
	if m.closing() {
		return ErrClosed
	}
	return err
}

// packRun is one run of Pack. It belongs to one goroutine.
type packRun struct {
	m           *Mirror
	opts        PackOptions
	through     TID
	cut         TID
	garbage     []OID
	decided     bool       // garbage is known
	eligible    []*session // the native ones that know what could be reached at the pack time
	finder      *session   // who told what is garbage
	natives     bool       // there are native backends
	mixed       bool       // there are both kinds
	needKept    bool       // who finds the garbage must tell what others would drop besides (pack_zeo.go)
	gcMayDiffer bool       // they would, or may
	// prevUnpacked are the backends that an earlier pack up to lastHorizon has left unpacked.
	prevUnpacked []string
	lastHorizon  TID

	staged map[*session]*serialPack // what is made ready and not ended
	order  []*session               // the native ones, of staged packs
	found  TID                      // the last transaction when the garbage was found, of staged packs

	sessions  []*session // in sync at the cut
	finders   []*session // the native ones of those, as a mirror may cease to be one
	nonNative sync.WaitGroup
	mu        sync.Mutex // guards failed while others run
	failed    map[*session]error
	lastEvent time.Time
}

func (p *packRun) run(ctx context.Context) error {
	m := p.m
	progress := &PackProgress{Phase: PackWaiting, Started: m.now(), Through: p.opts.Through, Garbage: -1}
	if err := m.exclusion.beginPack(ctx, progress, p.opts.NoWait); err != nil {
		return err
	}
	defer m.exclusion.end()
	if err := p.decide(ctx); err != nil || p.cut == 0 {
		return err
	}
	if p.staged == nil {
		p.packNatives(ctx)
	}
	p.endStaged(ctx)
	p.nonNative.Wait()
	m.packs.end()
	c := p.compare(ctx)
	return p.end(ctx, c)
}

// attempt is decide for the pack time that is chosen now.
func (p *packRun) attempt(ctx context.Context) error {
	m := p.m
	// Before anything is read: what is committed while that goes on counts as later.
	v, through := p.anchor(ctx)
	p.through = through
	sessions := v.sessions
	finders := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return !native(s) })
	p.natives, p.mixed = len(finders) > 0, len(finders) > 0 && len(finders) < len(sessions)
	p.needKept = p.opts.GC && !p.opts.Decided && p.natives && (p.mixed || m.hasFollower())
	p.garbage, p.finder, p.found, p.gcMayDiffer, p.staged, p.order = nil, nil, 0, false, nil, nil
	if p.through == 0 {
		return nil
	}
	p.progress(true, func(pp *PackProgress) { pp.Phase, pp.Through = PackFinding, p.through })
	if nothing, err := p.packedAlready(ctx, v, finders); nothing || err != nil {
		return err
	}
	if p.opts.Decided {
		p.garbage = p.opts.Garbage
	}
	if len(finders) > 0 && !slices.ContainsFunc(finders, func(s *session) bool { return !canStage(s) }) {
		return p.packStaged(ctx, finders)
	}
	if p.opts.Decided || !p.opts.GC || len(finders) == 0 {
		p.decided = p.opts.Decided || !p.opts.GC
		if err := m.pipeline.lock(ctx); err != nil {
			return err
		}
		defer m.pipeline.unlock()
		return p.makeCut(ctx)
	}
	able, err := p.eligibleFinders()
	if err != nil {
		return err
	}
	return compare.TryFinders(ctx, p.m.env(), able, p.decideAt)
}

// native tells whether a backend packs by what another one has decided.
func native(s *session) bool {
	return Supports(s.storage, reflect.TypeFor[GarbageFinder]())
}

// decideAt finds the garbage at one backend. The commit slot is taken on the way and
// freed when the cut is made.
func (p *packRun) decideAt(ctx context.Context, s *session) (err error) {
	m := p.m
	w := p.newCutWatchdog(ctx)
	defer w.close()
	decide := func() error {
		if err := w.blockCommits(); err != nil {
			return err
		}
		w.Arm() // commits wait now
		return mayDecide(m.view.Load(), s)
	}
	found, err := deadline.CallWithCallback(w.ctx, m.detached(m.tunables().Timeouts.Pack), decide,
		func(ctx context.Context, ask func(context.Context) error) (garbageResult, error) {
			return p.find(ctx, s, ask)
		})
	if err = w.explain(err); err != nil {
		return err
	}
	if s.dead.Load() {
		return fmt.Errorf("backend failed during the operation")
	}
	if err := p.acceptGarbage(found); err != nil {
		return err
	}
	p.decided, p.finder = true, s
	return p.makeCut(ctx)
}

// settle makes sure that the backends are equal. The commit slot is held.
func (p *packRun) settle(ctx context.Context) error {
	m := p.m
	if m.inDoubt.unresolved != nil || !m.covers(m.view.Load()) {
		return m.inDoubt.resolve(ctx)
	}
	return nil
}

// makeCut writes the record and starts those that decide for themselves (K3). The
// commit slot is held.
func (p *packRun) makeCut(ctx context.Context) error {
	if err := p.writeCut(ctx); err != nil {
		return err
	}
	for _, s := range p.sessions {
		if native(s) {
			p.finders = append(p.finders, s)
		}
	}
	p.awaitNonNativeStart(ctx, p.startNonNative(ctx))
	return nil
}

// writeCut writes the record of the cut. The commit slot is held.
func (p *packRun) writeCut(ctx context.Context) error {
	m := p.m
	if err := p.settle(ctx); err != nil {
		return err
	}
	v := m.view.Load()
	// One may have come back since the pack time and the garbage were decided.
	for _, s := range v.sessions {
		if native(s) != p.natives && !p.mixed {
			return &UnavailableError{Err: fmt.Errorf("backend %s rejoined during the pack; pack again", s.b.cfg.Name)}
		}
	}
	p.prevUnpacked, p.lastHorizon = m.ledger.current().Unpacked, m.ledger.current().PackHorizon
	next := m.ledger.current().next(m.now(), fmt.Sprintf("pack to %v started, decided at %v", p.through, v.last))
	next.PackHorizon = max(next.PackHorizon, p.through)
	next.Lock = &RecordLock{Holder: m.cfg.Name, Reason: "pack to " + p.through.String(), Since: next.Time}
	next.Unpacked = m.names()
	next.Unfinished = &UnfinishedPack{Through: p.through, GC: p.opts.GC && !p.opts.Decided}
	if err := m.ledger.set(context.WithoutCancel(ctx), next); err != nil {
		return unavailable(err)
	}
	m.ledger.packHasCut = true
	m.packs.begin()
	p.cut, p.sessions = v.last, v.sessions
	p.packFollowers()
	p.progress(true, func(pp *PackProgress) {
		pp.Phase, pp.Cut = PackPacking, p.cut
		if p.decided {
			pp.Garbage = int64(len(p.garbage))
		}
	})
	return nil
}

// startNonNative starts the packs of those that decide for themselves, and tells whether
// there are any.
func (p *packRun) startNonNative(ctx context.Context) (started bool) {
	for _, s := range p.sessions {
		if native(s) {
			continue
		}
		started = true
		p.nonNative.Add(1)
		call := func() {
			defer p.nonNative.Done()
			p.packAt(ctx, s, PackOptions{Through: p.through, GC: p.opts.GC})
		}
		if !p.m.run(call) {
			call() // the mirror closes, and ctx has ended
		}
	}
	return started
}

// awaitNonNativeStart gives those that were started the time to begin (K3).
func (p *packRun) awaitNonNativeStart(ctx context.Context, started bool) {
	if !started {
		return
	}
	timer := time.NewTimer(p.m.tunables().Timeouts.PackSettle)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done(): // compare will tell
	}
}

// packNatives packs one backend after the other: it is much work for a machine, and
// reads must go on.
func (p *packRun) packNatives(ctx context.Context) {
	for _, s := range p.finders {
		p.packAt(ctx, s, PackOptions{Through: p.through, Decided: true, Garbage: p.garbage})
	}
}

// packAt packs one backend. A failure is noted, and is no fault: its data is as it was.
func (p *packRun) packAt(ctx context.Context, s *session, opts PackOptions) {
	p.recordResult(s, s.packWhenFree(ctx, opts))
}

// recordResult notes how the pack of one backend has ended.
func (p *packRun) recordResult(s *session, err error) {
	if err == nil && s.dead.Load() {
		err = fmt.Errorf("backend failed during the operation")
	}
	name := s.b.cfg.Name
	p.mu.Lock()
	if err != nil {
		p.failed[s] = &BackendError{Backend: name, Op: "pack", Err: err}
	}
	p.mu.Unlock()
	p.progress(true, func(pp *PackProgress) {
		if err != nil {
			pp.Failed = append(slices.Clone(pp.Failed), name)
		} else {
			pp.Packed = append(slices.Clone(pp.Packed), name)
		}
	})
}

// failure returns how the pack of a backend failed so far.
func (p *packRun) failure(s *session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failed[s]
}

// pack has a backend pack. A call that is left to itself may still do something one
// day: until it has ended the backend is asked for no other pack.
func (s *session) pack(ctx context.Context, opts PackOptions) error {
	packer, err := Can[Packer](s.storage)
	if err != nil {
		return err
	}
	if !s.packs.CompareAndSwap(false, true) {
		return fmt.Errorf("an earlier pack of this backend is still running")
	}
	return deadline.Do(ctx, s.m.detached(s.m.tunables().Timeouts.Pack), func(ctx context.Context) error {
		defer s.packs.Store(false)
		return packer.Pack(ctx, opts)
	})
}

// end writes the record and degrades those that lack something.
func (p *packRun) end(ctx context.Context, c *packComparison) error {
	m := p.m
	ctx = context.WithoutCancel(ctx) // the lock must not stay, whoever gave up
	var errs *multierror.Error
	intact := make(map[string]bool)
	alone := p.packedExternally(ctx, c)
	for _, s := range p.sessions {
		switch err := p.failed[s]; {
		case err != nil:
			errs = multi.Append(errs, err)
		case c.lost[s] != nil:
			errs = multi.Append(errs, c.lost[s])
		case p.through < p.lastHorizon && slices.Contains(p.prevUnpacked, s.b.cfg.Name):
			// This one does not make up for the earlier pack, to a later time.
		case len(alone) > 0: // all may hold other objects than the rest
		case c.err == nil && c.lacks[s] == nil && c.keeps[s] == nil && !c.older[s] && !s.dead.Load():
			intact[s.b.cfg.Name] = true
		}
	}
	if c.err != nil {
		errs = multi.Append(errs, c.err)
	}
	for _, s := range p.sessions {
		if err := c.keeps[s]; err != nil {
			errs = multi.Append(errs, err)
		}
	}
	if err := m.pipeline.lock(ctx); err != nil {
		return multi.Append(errs, err)
	}
	m.ledger.packHasCut = false // if this is not confirmed, who moves the epoch takes the lock out
	next := m.ledger.current().next(m.now(), fmt.Sprintf("pack to %v ended", p.through))
	next.Lock, next.Unfinished = nil, nil
	next.Unpacked = slices.DeleteFunc(next.Unpacked, func(name string) bool {
		return intact[name] && slices.Contains(next.InSync, name)
	})
	err := m.ledger.set(ctx, next)
	m.pipeline.unlock()
	if err != nil {
		errs = multi.Append(errs, unavailable(err))
	}
	defer m.unparkAfterPack() // those that are degraded here have no recovery behind them yet
	for _, s := range p.sessions {
		lack := c.lacks[s]
		if lack == nil {
			continue
		}
		errs = multi.Append(errs, &BackendError{Backend: s.b.cfg.Name, Op: "compare after pack", Err: lack})
		if alone[s] {
			continue
		}
		if len(p.sessions)-len(c.lacks) >= max(m.tunables().WriteQuorum, m.tunables().StartQuorum) {
			s.fault(lack)
		}
	}
	return errs.ErrorOrNil()
}

// Packs to a time before an earlier pack. Who was packed to a later time does not know any
// more what could be reached then: what led to an object may be gone. It finds no garbage,
// and what a backend with an own collection would drop of its own it cannot tell. That is
// seen from the logs, as of a recovery (package compare): the membership record does not
// know who was packed behind the mirror's back, or before it was one.

// packedAlready tells whether there is nothing to pack, as all were packed to a later time,
// and sets p.able. If those were that must tell what the others would drop, and not all of
// the others, the pack is refused.
func (p *packRun) packedAlready(ctx context.Context, v *view, natives []*session) (nothing bool, err error) {
	p.eligible = natives
	if p.opts.Decided || !p.natives {
		return false, nil
	}
	later, failed := compare.PackedLater(ctx, p.m.env(), natives, p.through, v.last)
	if err := ctx.Err(); err != nil {
		return false, err
	}
	p.eligible = slices.DeleteFunc(slices.Clone(natives), func(s *session) bool { return later[s] || failed[s] != nil })
	switch {
	case len(p.eligible) > 0:
		return false, nil
	case len(failed) > 0:
		return false, multi.Values(failed)
	}
	others := slices.DeleteFunc(slices.Clone(v.sessions), native)
	later, failed = compare.PackedLater(ctx, p.m.env(), others, p.through, v.last)
	for _, s := range others {
		switch {
		case failed[s] != nil:
			return false, failed[s]
		case later[s]:
		case !p.opts.GC: // it tells itself that it cannot
			p.eligible = natives
			return false, nil
		case p.through < min(p.opts.Through, v.last): // for the margin only
			return false, &UnavailableError{Err: fmt.Errorf("backend %s is not packed as far as the other backends; pack again after the next transaction", s.b.cfg.Name)}
		default:
			return false, &gcMismatchError{refusal: &InvalidError{Op: "pack", Reason: fmt.Sprintf(
				"cannot determine the garbage of backend %s: all backends that could do so are packed to a time later than %v; pack to a later time", s.b.cfg.Name, p.through)}}
		}
	}
	if len(others) == 0 && (p.m.unfinished() != nil || p.m.ledger.current().uneven()) {
		p.eligible = natives // nothing is dropped, but they are compared
		return false, nil
	}
	p.m.cfg.Logger.Info("nothing to pack: backends are already packed to a later time", "tid", p.through)
	return true, nil
}

// Packs that the mirror has not begun: an operator, or a job that was there before the mirror,
// runs zeopack on the server of one backend.
//
// While it goes on the server refuses another one: the mirror's pack of that backend waits.
// Afterwards the backend may lack objects that the others still have, as it was packed to a
// later time. That is no damage, and no reason to do without a copy (K7): the record goes on to
// name all as unpacked, so that reads and comparisons know of it, until a pack of the mirror to
// that time, or a later one, has made them equal. Who lacks something then is degraded.

// packWhenFree has a backend pack, after a pack that somebody else has begun there.
func (s *session) packWhenFree(ctx context.Context, opts PackOptions) error {
	m := s.m
	attempts, until := m.newBackoff(), time.Now().Add(m.tunables().Timeouts.Pack)
	for {
		err := s.pack(ctx, opts)
		if !isA[*BusyError](err) || s.dead.Load() || time.Now().After(until) {
			return err
		}
		m.cfg.Logger.Info("backend pack postponed", "backend", s.b.cfg.Name, "reason", err.Error())
		if attempts.Wait(ctx) != nil {
			return err
		}
	}
}

// packedExternally returns those that lack objects, and were packed to a later time than the mirror
// was now, and says so in what they lack.
func (p *packRun) packedExternally(ctx context.Context, c *packComparison) map[*session]bool {
	alone := make(map[*session]bool)
	for s, lack := range c.lacks {
		if native(s) { // nobody else can open it
			continue
		}
		horizon, err := deadline.Call(ctx, p.m.detached(p.m.tunables().Timeouts.Pack), func(ctx context.Context) (TID, error) {
			return compare.PackHorizon(ctx, s.storage)
		})
		if err != nil || horizon <= p.through {
			continue
		}
		alone[s] = true
		lack.Hint = fmt.Sprintf("backend was packed to %v outside the mirror, and the mirror is now packed to %v: "+
			"replace it with an empty storage and recover it, or, only if all backends may lose the history before that time, "+
			"pack the mirror again to that time or later", horizon, p.through)
	}
	return alone
}

// An attempt to make a pack again may remove the old file that the last pack has kept, and fills the
// disk until it fails. So where that is why it failed, or where it would fail in the same way, the next ones
// are far apart: the first after minFullDiskBackoff, the later ones after up to maxPackBackoff.
const (
	minFullDiskBackoff = 10 * time.Minute
	maxPackBackoff     = 6 * time.Hour
)

// finishPack makes a pack again that the record says was not finished, because the
// process died: only then is it known that the backends hold the same objects, and
// those that are recovered can be packed as the others. It ends when a pack has come to
// its end, or the mirror closes.
func (m *Mirror) finishPack() {
	attempts, warned := m.newBackoff(), false
	for m.ctx.Err() == nil {
		u := m.unfinished()
		if u == nil {
			return
		}
		err := m.Pack(m.ctx, PackOptions{Through: u.Through, GC: u.GC})
		switch {
		case m.closing():
			return
		case m.unfinished() == nil:
			m.cfg.Logger.Info("interrupted pack was rerun", "tid", u.Through, "err", err)
			return
		case err == nil, isA[*gcMismatchError](err), errors.Is(err, errors.ErrUnsupported):
			m.cfg.Logger.Warn("cannot rerun interrupted pack; run pack manually", "tid", u.Through, "err", err)
			return
		}
		pause, level := m.packBackoff(&attempts, err), slog.LevelInfo
		if !warned && pause >= minFullDiskBackoff {
			warned, level = true, slog.LevelWarn
		}
		m.cfg.Logger.Log(m.ctx, level, "cannot rerun interrupted pack yet; will retry", "tid", u.Through, "next_attempt", pause, "err", err,
			"hint", "wait, or fix the cause and run pack manually")
		if backoff.Sleep(m.ctx, pause) != nil {
			return
		}
	}
}

// packBackoff returns how long to wait after a pack that failed with err.
func (m *Mirror) packBackoff(attempts *backoff.Backoff, err error) time.Duration {
	attempts.Min, attempts.Max = m.cfg.RetryMin, max(m.cfg.RetryMax, maxPackBackoff)
	switch {
	case isDiskFull(err), isA[*CorruptError](err):
		attempts.Min = minFullDiskBackoff
	case isA[*UnavailableError](err), isA[*BusyError](err): // nothing was tried
		attempts.Max = m.cfg.RetryMax
	}
	return attempts.Next()
}

// isDiskFull tells whether a backend had no room.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

func (m *Mirror) unfinished() *UnfinishedPack { return m.ledger.current().Unfinished }

// PackPhase is a phase of a mirror's pack.
type PackPhase string

// The phases of a pack, in order.
const (
	PackWaiting   PackPhase = "wait"    // waiting for a resync or another pack
	PackFinding   PackPhase = "find"    // determining the garbage
	PackPreparing PackPhase = "prepare" // preparing the backends; nothing has changed yet
	PackPacking   PackPhase = "pack"    // packing the backends
	PackComparing PackPhase = "compare" // comparing the contents of the backends
)

// PackProgress describes the progress of a mirror's pack.
type PackProgress struct {
	Phase   PackPhase `json:"phase"`
	Started time.Time `json:"started"`
	Reason  string    `json:"reason,omitempty"` // what the pack is waiting for
	Through TID       `json:"through"`          // the pack time
	Cut     TID       `json:"cut"`              // the last transaction when the garbage was determined; 0 until then
	Garbage int64     `json:"garbage"`          // number of objects to remove, or -1 if only the backends know it
	Packed  []string  `json:"packed"`           // the backends that have completed the pack
	Failed  []string  `json:"failed"`           // the backends whose pack failed
	// Compared counts the objects that were compared.
	Compared int64 `json:"compared"`
}

// String describes the progress in one line.
func (p *PackProgress) String() string {
	s := fmt.Sprintf("pack to %v: %s", p.Through, p.Phase)
	if p.Reason != "" {
		s += " for " + p.Reason
	}
	if p.Cut != 0 && p.Garbage >= 0 {
		s += fmt.Sprintf(", %d objects to remove", p.Garbage)
	}
	if len(p.Packed) > 0 {
		s += fmt.Sprintf(", packed %v", p.Packed)
	}
	if len(p.Failed) > 0 {
		s += fmt.Sprintf(", failed %v", p.Failed)
	}
	if p.Compared > 0 {
		s += fmt.Sprintf(", %d objects compared", p.Compared)
	}
	return s
}

// progress updates what Status shows and tells watchers, not more often than they
// need it.
func (p *packRun) progress(always bool, update func(*PackProgress)) {
	now := p.m.now()
	p.m.exclusion.progress(func(pp *PackProgress) (emit bool) {
		update(pp)
		if emit = always || now.Sub(p.lastEvent) >= progressInterval; emit {
			p.lastEvent = now
		}
		return emit
	})
}

var _ PackEstimator = (*Mirror)(nil)

// EstimatePack implements [PackEstimator]. It returns what the mirror's pack would remove
// from one in-sync backend that supports [PackOptions.Decided], or an [*UnsupportedError] if
// there is no such backend. The estimate does not cover other backends, such as ZEO servers.
//
// EstimatePack does not wait for resyncs and delays neither commits nor resyncs, but it may
// delay a pack. Each backend is allowed [Timeouts.Pack]. If one fails, the next is tried. A
// failure is reported as a [*BackendError] and does not degrade the backend.
func (m *Mirror) EstimatePack(ctx context.Context, opts PackOptions) (PackEstimate, error) {
	if err := ctx.Err(); err != nil {
		return PackEstimate{}, err
	}
	if err := supports[PackEstimator](m); err != nil {
		return PackEstimate{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	v := m.view.Load()
	able := slices.DeleteFunc(slices.Clone(v.sessions), func(s *session) bool { return !canEstimate(s) })
	if len(able) == 0 { // they have just gone
		return PackEstimate{}, &UnavailableError{Need: 1}
	}
	if opts.Through = min(opts.Through, v.last); opts.Through == 0 {
		return PackEstimate{}, nil
	}
	able, err := compare.EligibleFinders(ctx, m.env(), able, opts.Through, v.last)
	if err != nil {
		return PackEstimate{}, err
	}
	var errs *multierror.Error
	for _, s := range compare.LargestFirst(ctx, m.env(), able) {
		estimate, err := deadline.Call(ctx, m.detached(m.tunables().Timeouts.Pack), func(ctx context.Context) (PackEstimate, error) {
			return estimateAt(ctx, s.storage, opts)
		})
		if m.closing() {
			return PackEstimate{}, ErrClosed
		}
		if err == nil {
			return estimate, nil
		}
		errs = multi.Append(errs, &BackendError{Backend: s.b.cfg.Name, Op: "estimate pack", Err: err})
		if !compare.ShouldTryAnother(ctx, err) {
			break
		}
	}
	return PackEstimate{}, errs
}

// estimateAt asks a backend, which decides first, as the mirror's pack has it do.
func estimateAt(ctx context.Context, s Storage, opts PackOptions) (PackEstimate, error) {
	if !opts.Decided {
		opts.Decided, opts.Garbage = true, nil
		if opts.GC {
			finder, err := Can[GarbageFinder](s)
			if err != nil {
				return PackEstimate{}, err
			}
			if opts.Garbage, err = finder.FindGarbage(ctx, opts.Through, func(context.Context) error { return nil }); err != nil {
				return PackEstimate{}, err
			}
		}
	}
	estimator, err := Can[PackEstimator](s)
	if err != nil {
		return PackEstimate{}, err
	}
	return estimator.EstimatePack(ctx, opts)
}

// canEstimate tells whether a backend can say what a pack by a decision would drop.
func canEstimate(s *session) bool {
	return native(s) && Supports(s.storage, reflect.TypeFor[PackEstimator]())
}
