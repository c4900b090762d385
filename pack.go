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

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
)

// Packing a mirror (rules K1-K9 and V6 in docs/rules.md).
//
// A pack does not commute with commits, so the garbage is determined once, at one position in the
// commit order: the cut. A native backend is a GarbageFinder, which can pack by a garbage set that
// another backend has found. A non-native backend, such as a ZEO server, collects its own garbage.
//
//	wait     Wait for running recoveries, and let no new one start (rule V6). Some of the
//	         later steps yield to a recovery (pack_yield.go).
//	agree    Stop unless the backends agree on what stays (pack_agree.go).
//	find     A native backend finds the garbage as of the pack time, while commits continue.
//	         If non-native backends would remove more, stop or restart (pack_zeo.go). Subtract
//	         what other databases reach (pack_siblings.go).
//	cut      Holding the commit slot, let it read the remaining transactions. Store the pack
//	         horizon and the lock in the membership record, and mark all backends unpacked.
//	         Start the non-native packs, and give them Timeouts.PackSettle to begin (rule K3).
//	pack     Commits continue. Native backends pack one at a time, all by the same set. If
//	         all are StagedPackers, they prepare first and switch at the cut (pack_staged.go).
//	compare  Compare the objects that the backends hold as of the cut (rule K4), unless
//	         they are native and were identical.
//	end      Remove the lock from the record. Backends that failed or were absent stay marked
//	         unpacked. Backends that lack an object which the others have are degraded.
//
// Invariants: while the record holds the lock, or marks an in-sync backend unpacked, the backends
// may hold different garbage and old revisions. No backend is degraded for such a difference, a
// vote on which they disagree is rejected, and so is every undo. From the cut on, an undo at or
// before the pack horizon is rejected even if a backend could perform it (rule K5). A pack may
// remove the records of the last transaction, but LastTID never decreases.
//
// Crash points: before the cut is recorded, nothing has changed. After it, each backend is either
// packed or not, and none has been compared. The next startup removes the lock, leaves all backends
// marked unpacked, and repeats the pack (finishPack). A recovery compares an unpacked backend
// object by object (recovery_align.go).

var _ GarbageFinder = (*Mirror)(nil)

// FindGarbage serves a mirror that has this one as a backend. It implements [storage.GarbageFinder]
// by delegating to one backend.
func (m *Mirror) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) (garbage []OID, err error) {
	if err := supports[GarbageFinder](m); err != nil {
		return nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) (err error) {
		garbage, err = s.storage.FindGarbage(ctx, through, decide)
		return err
	})
	return garbage, err
}

// findOnOneBackend runs find on one eligible backend, trying others until one has called decide.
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
	able, err := compare.EligibleFinders(ctx, v.sessions, through, v.last)
	if err != nil {
		return err
	}
	ctx, last := context.WithCancel(ctx)
	defer last()
	return compare.TryFinders(ctx, m.env(), able, func(ctx context.Context, s *session) error {
		if err := s.checkKnownDamage(ctx); err != nil {
			return err
		}
		decided := false
		err := find(s, through, func(ctx context.Context) error {
			decided = true
			if err := decide(ctx); err != nil {
				return err
			}
			return mayDecide(m.view.Load(), s)
		})
		s.notePackError(ctx, err)
		if decided {
			last() // decide may run only once, so try no other backend
		}
		return err
	})
}

// Pack implements [Packer]. All in-sync backends remove the same data. A pack and a resync
// are mutually exclusive, and Pack waits for running resyncs unless opts.NoWait is set.
// Reads and commits continue during the pack, but undo is rejected. Progress is reported in
// [Status] and in events.
//
// The resync of a failed backend interrupts a pack, except while backends are being changed.
// Pack then waits for the resync and starts over. With opts.NoWait, it returns a [*BusyError]
// instead, if it has changed nothing yet. Each backend can interrupt it twice.
//
// The pack time is capped at the last transaction. If all in-sync backends were already
// packed to a later time, they only delete the files that they have kept from that pack.
//
// With [Config.PackLimit], Pack first waits up to a minute for the backup to reach the pack time,
// unless opts.IgnoreBackup is set. If the backup is still behind, Pack lowers the pack time to the
// archived transaction and sets [PackProgress.Limited]. It returns an [*UnavailableError] if that
// transaction is unknown, or if an earlier pack time would not protect the backup.
//
// Pack first compares the in-sync backends. If they differ in an object that would stay, and no earlier
// pack explains that, it changes nothing and returns a [*DifferenceError].
//
// A backend whose pack fails stays in sync and is named in the returned error, which may
// combine several errors. A backend that afterwards lacks an object that the others have is
// degraded.
//
// Backends that determine their own garbage, such as ZEO servers, must not remove the last
// transaction entirely. If that transaction does not contain the root object, Pack may
// therefore commit the root object again, unchanged.
//
// Such backends may also remove more than a [storage.GarbageFinder] does: objects that were
// unreachable at the pack time and that a later transaction references again (see
// [storage.KeptFinder]). If a mirror has both kinds of backend and such objects exist, Pack first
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
	err := p.applyLimit(ctx)
	if err == nil {
		err = p.runYielding(ctx)
	}
	if m.closing() {
		return ErrClosed
	}
	return err
}

// packRun is the state of one run of a pack. One goroutine owns it.
type packRun struct {
	m           *Mirror
	opts        PackOptions
	through     TID
	cut         TID
	garbage     []OID
	limited     bool       // opts.Through was lowered to the archived transaction
	decided     bool       // garbage is known
	eligible    []*session // native backends that know what was reachable at the pack time
	finder      *session   // the backend that found the garbage
	natives     bool       // there are native backends
	mixed       bool       // there are both native and non-native backends
	needKept    bool       // the finder must also report what non-native backends would remove
	gcMayDiffer bool       // non-native backends may remove more than native ones
	// prevUnpacked names the backends that an earlier pack, to lastHorizon, left unpacked.
	prevUnpacked []string
	lastHorizon  TID
	search       *siblings.Search // of the other storages' references to garbage; nil if there is none

	agreement packAgreement

	staged map[*session]*guard.StagedPack // prepared packs that have not ended
	order  []*session                     // the native backends of a staged pack
	found  TID                            // the last tid when a staged pack found the garbage
	began  time.Time                      // when a staged pack began
	// callsBefore is the result of clientCalls at that time.
	callsBefore int64

	sessions  []*session // in sync at the cut
	finders   []*session // the native ones; saved because a nested mirror may stop being native
	nonNative sync.WaitGroup
	mu        sync.Mutex // guards failed while non-native packs run
	failed    map[*session]error
	status    *packStatus
	yielded   *BusyError // set if a recovery has interrupted the run, which must be repeated
}

func (p *packRun) run(ctx context.Context) error {
	m := p.m
	p.status = newPackStatus(m, p.opts.Through, p.limited)
	ctx, cancel := context.WithCancel(ctx)
	if err := m.exclusion.BeginPack(ctx, p.status, p.opts.NoWait, cancel); err != nil {
		cancel()
		return err
	}
	defer m.exclusion.End()
	defer m.packing.Store(false)
	defer cancel()
	defer p.agreement.scans.Close()
	if err := p.decide(ctx); err != nil || p.cut == 0 {
		if err == nil {
			err = p.removeOldFiles(ctx)
		}
		p.yielded = m.exclusion.PinPack()
		return p.agreement.withFailures(err)
	}
	if p.staged == nil {
		p.packNatives(ctx)
	}
	for i, s := range p.prepared() {
		p.endOne(p.status.meter.CleanUp(ctx, i), s)
	}
	p.nonNative.Wait()
	m.packing.Store(false)
	m.notifyPacked(ctx)
	return p.agreement.withFailures(p.end(ctx, p.compareYielding(ctx)))
}

// attempt chooses a pack time, finds the garbage and makes the cut.
func (p *packRun) attempt(ctx context.Context) error {
	m := p.m
	// Choose the time before reading anything, so that concurrent commits count as later.
	v, through := p.anchor(ctx)
	p.through = through
	sessions := v.sessions
	finders := slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return !native(s) })
	p.natives, p.mixed = len(finders) > 0, len(finders) > 0 && len(finders) < len(sessions)
	findsGarbage := p.opts.GC && !p.opts.Decided && p.natives
	p.needKept = findsGarbage && (p.mixed || m.hasFollower())
	p.garbage, p.finder, p.found, p.gcMayDiffer, p.staged, p.order, p.search = nil, nil, 0, false, nil, nil, nil
	if p.through == 0 {
		return nil
	}
	if err := m.refuseBlindCollection(p.opts, sessions...); err != nil {
		return err
	}
	metered := len(finders)
	if p.mixed { // non-native backends report no progress
		metered = 0
	}
	p.status.meter.Plan(metered, p.needsGarbage())
	p.status.announce(func(pp *PackProgress) { pp.Phase, pp.Through = PackFinding, p.through })
	if p.opts.GC && !p.natives { // otherwise a native backend finds what ZEO servers would lose
		if err := past.CheckPackTime(ctx, m, p.through); err != nil {
			return err
		}
		if err := m.refuseUnsearched(ctx); err != nil {
			return err
		}
	}
	nothing, err := p.packedAlready(ctx, v, finders)
	if err != nil {
		return err
	}
	if err := p.agree(ctx, v); nothing || err != nil { // even a pack with nothing to do removes the old files
		return err
	}
	if p.opts.Decided {
		p.garbage = p.opts.Garbage
	}
	if len(finders) > 0 && !slices.ContainsFunc(finders, func(s *session) bool { return !canStage(s) }) {
		return p.packStaged(ctx, finders)
	}
	if p.needsGarbage() && p.natives && m.cfg.Siblings.Any() { // commits cannot wait for that search
		if err := p.findForAll(ctx); err != nil {
			return err
		}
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

// native reports whether s can pack by a garbage set that another backend has found.
func native(s *session) bool {
	return s.replica.Supports(reflect.TypeFor[GarbageFinder]())
}

// decideAt finds the garbage on s and makes the cut. It acquires the commit slot when s has nearly
// finished reading, and releases it before returning.
func (p *packRun) decideAt(ctx context.Context, s *session) (err error) {
	m := p.m
	w := p.newCutWatchdog(ctx)
	defer w.close()
	decide := func(context.Context) error {
		if err := w.blockCommits(); err != nil {
			return err
		}
		w.Arm() // commits are blocked now
		return mayDecide(m.view.Load(), s)
	}
	found, err := p.find(p.status.meter.Find(w.ctx), s, decide)
	if err = w.explain(err); err != nil {
		return err
	}
	if s.dead.Load() {
		return fmt.Errorf("backend failed during the operation")
	}
	if err := p.acceptGarbage(found); err != nil {
		return err
	}
	if err := p.subtractAtCut(w.ctx); err != nil {
		return err
	}
	p.decided, p.finder = true, s
	return p.makeCut(ctx)
}

// settle resolves any difference between the backends' tails. The caller holds the commit slot.
func (m *Mirror) settle(ctx context.Context) error {
	if m.inDoubt.needsResolve() || !m.covers(m.view.Load()) {
		return m.inDoubt.resolve(ctx)
	}
	return nil
}

// makeCut records the cut and starts the non-native packs (rule K3). The caller holds the commit
// slot.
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

// writeCut stores the cut in the membership record. The caller holds the commit slot.
func (p *packRun) writeCut(ctx context.Context) error {
	m := p.m
	if err := m.settle(ctx); err != nil {
		return err
	}
	v := m.view.Load()
	// A backend of the other kind may have rejoined since the pack time and garbage were chosen.
	for _, s := range v.sessions {
		if native(s) != p.natives && !p.mixed {
			return &UnavailableError{Err: fmt.Errorf("backend %s rejoined during the pack; pack again", s.b.cfg.Name)}
		}
	}
	if yielded := m.exclusion.PinPack(); yielded != nil {
		return yielded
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
	m.packing.Store(true)
	p.cut, p.sessions = v.last, v.sessions
	p.scheduleOnFollowers(olddata.IsRepeating(ctx))
	p.rememberGarbage()
	p.reportKept()
	p.status.announce(func(pp *PackProgress) {
		pp.Phase, pp.Cut = PackPacking, p.cut
		if p.decided {
			pp.Garbage = int64(len(p.garbage))
		}
	})
	return nil
}

// startNonNative starts the packs of the non-native backends, and reports whether there are any.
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
			call() // the mirror is closing, so ctx is done
		}
	}
	return started
}

// awaitNonNativeStart gives the non-native packs, if any, time to begin (rule K3).
func (p *packRun) awaitNonNativeStart(ctx context.Context, started bool) {
	if started {
		_ = backoff.Sleep(ctx, p.m.tunables().Timeouts.PackSettle) // if cut short, the comparison detects any difference
	}
}

// packNatives packs the native backends one at a time, because packing is I/O-heavy and reads must
// continue.
func (p *packRun) packNatives(ctx context.Context) {
	for i, s := range p.finders {
		if !slices.Contains(p.agreement.sessions, s) {
			p.recordResult(s, errNotCompared)
			continue
		}
		p.packAt(p.status.meter.Rewrite(ctx, i), s, PackOptions{Through: p.through, GC: p.opts.GC, Decided: true, Garbage: p.garbage})
	}
}

// packAt packs one backend. A failure is recorded but is not a fault, because the data is
// unchanged.
func (p *packRun) packAt(ctx context.Context, s *session, opts PackOptions) {
	p.recordResult(s, s.packWhenFree(ctx, opts))
}

// recordResult records the outcome of one backend's pack.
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
	if err == nil {
		p.m.damage.packed(name)
	}
	p.status.announce(func(pp *PackProgress) {
		if err != nil {
			pp.Failed = append(slices.Clone(pp.Failed), name)
		} else {
			pp.Packed = append(slices.Clone(pp.Packed), name)
		}
	})
}

// failure returns the error recorded for s, if any.
func (p *packRun) failure(s *session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.failed[s]
}

// end removes the lock from the membership record and degrades the backends that lack objects.
func (p *packRun) end(ctx context.Context, c *packComparison) error {
	m := p.m
	ctx = context.WithoutCancel(ctx) // the lock must be removed even if the caller has canceled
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
			// This pack does not make up for the missed one, which had a later pack time.
		case len(alone) > 0: // after an external pack, any backend may differ from the rest
		case c.foundEqual(s) && !s.dead.Load():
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
	m.ledger.packHasCut = false // if the write is not confirmed, bumpEpoch removes the lock
	next := m.ledger.current().next(m.now(), fmt.Sprintf("pack to %v ended", p.through))
	if next.Lock = nil; p.yielded == nil {
		next.Unfinished = nil
	}
	next.Unpacked = slices.DeleteFunc(next.Unpacked, func(name string) bool {
		return intact[name] && slices.Contains(next.InSync, name)
	})
	err := m.ledger.set(ctx, next)
	m.pipeline.unlock()
	if err != nil {
		errs = multi.Append(errs, unavailable(err))
	}
	defer m.unparkAfterPack() // backends degraded below have not attempted a recovery yet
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

// packedAlready reports whether all backends were already packed to a later time, so that there is
// nothing to do. It also sets p.eligible.
//
// A backend that was packed to a later time no longer knows what was reachable at the pack time. It
// can neither find the garbage nor predict what a non-native backend would remove. If this applies
// to all native backends but not to all others, the pack is rejected. The pack times are read from
// the logs, because the membership record does not know of packs made outside the mirror.
func (p *packRun) packedAlready(ctx context.Context, v *view, natives []*session) (nothing bool, err error) {
	p.eligible = natives
	if p.opts.Decided || !p.natives {
		return false, nil
	}
	later, failed := compare.PackedLater(ctx, natives, p.through, v.last)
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
	later, failed = compare.PackedLater(ctx, others, p.through, v.last)
	for _, s := range others {
		switch {
		case failed[s] != nil:
			return false, failed[s]
		case later[s]:
		case !p.opts.GC: // the backend reports itself that this is unsupported
			p.eligible = natives
			return false, nil
		case p.through < min(p.opts.Through, v.last): // only packMargin made the time too early
			return false, &UnavailableError{Err: fmt.Errorf("backend %s is not packed as far as the other backends; pack again after the next transaction", s.b.cfg.Name)}
		default:
			return false, &gcMismatchError{refusal: &InvalidError{Op: "pack", Reason: fmt.Sprintf(
				"cannot determine the garbage of backend %s: all backends that could do so are packed to a time later than %v; pack to a later time", s.b.cfg.Name, p.through)}}
		}
	}
	if len(others) == 0 && (p.m.unfinished() != nil || p.m.ledger.current().uneven()) {
		p.eligible = natives // nothing is removed, but the backends are compared
		return false, nil
	}
	p.m.cfg.Logger.Info("nothing to pack: backends are already packed to a later time", "tid", p.through)
	return true, nil
}

// packWhenFree packs s, retrying while the backend is busy with a pack that was started outside the
// mirror, for example by zeopack.
func (s *session) packWhenFree(ctx context.Context, opts PackOptions) error {
	m := s.m
	attempts, until := m.newBackoff(), time.Now().Add(m.tunables().Timeouts.Pack)
	for {
		err := s.storage.Pack(ctx, opts)
		if !errtype.Is[*BusyError](err) || s.dead.Load() || time.Now().After(until) {
			return err
		}
		m.cfg.Logger.Info("backend pack postponed", "backend", s.b.cfg.Name, "reason", err.Error())
		if attempts.Wait(ctx) != nil {
			return err
		}
	}
}

// packedExternally returns the backends that lack objects because they were packed outside the
// mirror to a later time, and adds a hint to their errors.
//
// Such a backend is not damaged and is not degraded (rule K7). Instead, all backends stay marked
// unpacked, so that reads and comparisons tolerate the difference, until the mirror is packed to
// that time or later.
func (p *packRun) packedExternally(ctx context.Context, c *packComparison) map[*session]bool {
	alone := make(map[*session]bool)
	for s, lack := range c.lacks {
		if native(s) { // no other process can open it
			continue
		}
		horizon, err := s.storage.PackHorizon(ctx)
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

// Bounds of the backoff for repeating an interrupted pack. Each attempt may delete the old file
// that the last pack kept, and may fill the disk before it fails. Attempts that would fail in the
// same way are therefore far apart.
const (
	minFullDiskBackoff = 10 * time.Minute
	maxPackBackoff     = 6 * time.Hour
)

// finishPack repeats a pack that a crash interrupted. Only a completed pack establishes that the
// backends hold the same objects, and lets recoveries pack their targets to match. finishPack
// returns when a pack has completed, when retrying is pointless, or when the mirror closes.
func (m *Mirror) finishPack() {
	attempts, warned := m.newBackoff(), false
	for m.ctx.Err() == nil {
		u := m.unfinished()
		if u == nil {
			return
		}
		err := m.Pack(olddata.Repeating(m.ctx, true), PackOptions{Through: u.Through, GC: u.GC})
		switch {
		case m.closing():
			return
		case m.unfinished() == nil:
			m.cfg.Logger.Info("interrupted pack was rerun", "tid", u.Through, "err", err)
			return
		case err == nil, errtype.Is[*gcMismatchError](err), errors.Is(err, errors.ErrUnsupported):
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
	case isDiskFull(err), errtype.Is[*CorruptError](err), errtype.Is[*DifferenceError](err):
		attempts.Min = minFullDiskBackoff
	case errtype.Is[*UnavailableError](err), errtype.Is[*BusyError](err): // the pack did not start
		attempts.Max = m.cfg.RetryMax
	}
	return attempts.Next()
}

// isDiskFull reports whether err means that a backend ran out of space.
func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

func (m *Mirror) unfinished() *UnfinishedPack { return m.ledger.current().Unfinished }

// How long a pack waits for the backup (rule K11).
const (
	packLimitWait        = time.Minute
	packLimitUnknownWait = 5 * time.Second // enough for an archiver that has just started
	packLimitPoll        = 50 * time.Millisecond
)

// applyLimit waits for the backup, and lowers the pack time to what is archived. It runs before the
// pack excludes recoveries, so that a stalled backup cannot delay them.
func (p *packRun) applyLimit(ctx context.Context) error {
	m, v := p.m, p.m.view.Load()
	need := min(p.opts.Through, v.last)
	if m.cfg.PackLimit == nil || p.opts.IgnoreBackup {
		return nil
	}
	// A ZEO server also removes the later blobs of an object that was unreachable at the pack time,
	// and only a native backend can detect such an object. Without one, no earlier time is safe.
	unchecked := p.opts.GC && !slices.ContainsFunc(v.sessions, native)
	if unchecked {
		need = v.last
	}
	archived, err := p.awaitBackup(ctx, need)
	if err != nil {
		return err
	}
	if archived < need {
		unfinished := m.unfinished()
		mustFinishLaterPack := unfinished != nil && archived < unfinished.Through
		if unchecked || p.opts.Decided || mustFinishLaterPack {
			return packRefusal(fmt.Errorf("the backup has reached %v, but must reach %v", archived, need))
		}
		if m.hasNonNative(v) { // such a backend rounds the pack time up
			archived -= min(archived, packMargin)
		}
		p.limited = true
		m.cfg.Logger.Warn("pack time lowered because the backup is behind", "tid", archived, "requested", need)
	}
	p.opts.Through = min(p.opts.Through, archived) // also bounds later attempts, which see newer commits
	return nil
}

// awaitBackup returns the archived tid when it has reached need, or when the wait is over.
func (p *packRun) awaitBackup(ctx context.Context, need TID) (TID, error) {
	start := time.Now()
	for first := true; ; first = false {
		archived, err := p.m.cfg.PackLimit()
		if err == nil && archived == 0 && need > 0 {
			err = errors.New("no transaction is archived yet")
		}
		switch waited := time.Since(start); {
		case err != nil && waited >= packLimitUnknownWait:
			return 0, packRefusal(fmt.Errorf("the progress of the backup is unknown: %w", err))
		case err == nil && (archived >= need || waited >= packLimitWait):
			return archived, nil
		case first:
			p.m.emit(Event{Kind: EventPack, Pack: &PackProgress{Phase: PackWaiting, Reason: "the backup", Started: p.m.now(), Through: need, Garbage: -1}})
		}
		if err := backoff.Sleep(ctx, packLimitPoll); err != nil {
			return 0, err
		}
	}
}

// packRefusal names the way out in its text, because a ZEO client can be sent no separate hint. It gives
// no command, which would lack the server and the pack time.
func packRefusal(cause error) error {
	return &UnavailableError{Err: fmt.Errorf("%w: %w; repair the backup, or repeat the pack through the admin API with -ignore-backup", health.ErrPackNeedsBackup, cause)}
}

// scheduleOnFollowers schedules the pack on all followers. The caller holds the commit slot, so none is
// past the cut.
func (p *packRun) scheduleOnFollowers(repeats bool) {
	p.m.schedulePacks(func(name string, last TID) *scheduledPack {
		before := slices.Contains(p.prevUnpacked, name)
		return &scheduledPack{
			opts: PackOptions{Through: p.through, GC: p.opts.GC, Garbage: p.garbage},
			cut:  p.cut, decided: p.decided, behind: last < p.through, before: before, earlier: before && p.through < p.lastHorizon,
			gcMayDiffer: p.gcMayDiffer, repeats: repeats,
		}
	})
}
