package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/mirror/packcheck"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
)

// packCut is a pack from its cut on, when what it removes no longer changes. It packs the backends that have
// not switched at the cut, and finally releases the membership record.
type packCut struct {
	*packPlan
	tid      TID        // the last transaction at the cut
	sessions []*session // in sync at the cut
	garbage  []OID
	finder   *session // the backend that has found the garbage, if any
	earlier  packcheck.Earlier

	// The native backends have either switched at the cut and must clean up, or must still be packed.
	staging  *packStaging
	unstaged []*session

	nonNative sync.WaitGroup // the running packs of the non-native backends
}

// cutUnstaged makes the cut for backends that cannot prepare their packs.
func cutUnstaged(ctx context.Context, g *garbageSearch) (cut *packCut, err error) {
	m := g.m
	// Search the other storages in advance, because that takes too long to be done while commits are blocked.
	if g.req.needsGarbage() && g.hasNatives() && m.siblings.MustSearch() {
		if err := g.find(ctx); err != nil {
			return nil, err
		}
	}
	if !g.req.needsGarbage() || !g.hasNatives() {
		if err := m.pipeline.lock(ctx); err != nil {
			return nil, err
		}
		defer m.pipeline.unlock()
		return cutAndStart(ctx, g)
	}
	able, err := g.candidates()
	if err != nil {
		return nil, err
	}
	err = compare.TryFinders(ctx, m.env(), able, func(ctx context.Context, s *session) (err error) {
		w := m.newCutWatchdog(ctx)
		defer w.close()
		if err = g.findAtCut(w, s); err == nil {
			cut, err = cutAndStart(ctx, g)
		}
		return err
	})
	return cut, err
}

// cutAndStart records the cut and starts the non-native packs. The caller holds the commit slot.
func cutAndStart(ctx context.Context, g *garbageSearch) (*packCut, error) {
	c, err := recordCut(ctx, g)
	if err != nil {
		return nil, err
	}
	c.unstaged = slices.DeleteFunc(slices.Clone(c.sessions), nonNative)
	if c.startNonNative(ctx) {
		c.awaitNonNativeStart(ctx)
	}
	return c, nil
}

// recordCut stores the cut in the membership record, and announces it. The caller holds the commit slot.
func recordCut(ctx context.Context, g *garbageSearch) (*packCut, error) {
	m := g.m
	if err := m.settle(ctx); err != nil {
		return nil, err
	}
	v := m.view.Load()
	// The pack time and the garbage were chosen for native backends, non-native backends or both. A backend of a kind
	// that the plan does not cover may have rejoined since.
	for _, s := range v.sessions {
		isPlannedKind := isNative(s) == g.hasNatives() || g.isMixed()
		if !isPlannedKind {
			return nil, &UnavailableError{Err: fmt.Errorf("backend %s rejoined during the pack; pack again", s.Name())}
		}
	}
	if yielded := m.exclusion.PinPack(); yielded != nil {
		return nil, yielded
	}
	c := &packCut{packPlan: g.packPlan, tid: v.last, sessions: v.sessions, garbage: g.oids, finder: g.finder, earlier: m.earlierPacks()}
	err := m.ledger.update(ctx, fmt.Sprintf("pack to %v started, decided at %v", c.through, c.tid), func(next *membership) {
		next.PackHorizon = max(next.PackHorizon, c.through)
		next.Lock = &RecordLock{Holder: m.cfg.Name, Reason: "pack to " + c.through.String(), Since: next.Time}
		next.Unfinished = &UnfinishedPack{Through: c.through, GC: c.req.needsGarbage()}
		next.Backends.EditAll(func(e *roster.Entry) { e.Unpacked = true })
	})
	if err != nil {
		return nil, unavailable(err)
	}
	m.ledger.packHasCut = true
	m.packing.Store(true)
	c.scheduleOnFollowers(g.endangersFollowers(), olddata.IsRepeating(ctx))
	c.rememberGarbage()
	g.reportKept()
	c.status.announce(func(pp *PackProgress) {
		pp.Phase, pp.Cut = PackPacking, c.tid
		if c.knowsGarbage() {
			pp.Garbage = int64(len(c.garbage))
		}
	})
	return c, nil
}

// earlierPacks returns what the membership record holds about the packs so far.
func (m *Mirror) earlierPacks() packcheck.Earlier {
	record := m.membership()
	return packcheck.Earlier{Horizon: record.PackHorizon, Unpacked: record.Backends.Names(func(e roster.Entry) bool { return e.Unpacked })}
}

// knowsGarbage reports whether c.garbage is what the pack removes. Otherwise only the backends know that.
func (c *packCut) knowsGarbage() bool { return c.hasNatives() || !c.req.needsGarbage() }

// scheduleOnFollowers schedules the pack on all followers. The caller holds the commit slot, so no follower is
// past the cut.
func (c *packCut) scheduleOnFollowers(gcMayDiffer, repeats bool) {
	c.m.schedulePacks(func(name string, last TID) *scheduledPack {
		return &scheduledPack{
			opts: PackOptions{Through: c.through, GC: c.req.GC, Garbage: c.garbage},
			cut:  c.tid, decided: c.knowsGarbage(), behind: last < c.through,
			before: c.earlier.MissedBy(name), earlier: c.earlier.StillMissedBy(name, c.through),
			gcMayDiffer: gcMayDiffer, repeats: repeats,
		}
	})
}

// packMemory is how long the mirror remembers the garbage of a pack, for client requests that began before the pack.
// It is short, because the garbage occupies memory, and because commits would otherwise always be checked on a
// mirror that is packed daily.
const packMemory = time.Hour

// rememberGarbage lets the server refuse new references to the garbage (rule C10). The caller holds the
// commit slot.
func (c *packCut) rememberGarbage() {
	m, garbage := c.m, c.garbage
	if len(garbage) == 0 {
		return
	}
	if c.req.Decided { // the slice is the caller's
		garbage = slices.Clone(garbage)
	}
	m.removals.Recent(m.now) // forgets earlier packs, even if no server asks
	m.removals.Add(&removals.Removal{Through: c.tid, Garbage: garbage}, m.now().Add(packMemory))
}

func (h healthMonitor) Removals() []*removals.Removal { return h.m.removals.Recent(h.m.now) }

// startNonNative starts the packs of the non-native backends, and reports whether there are any. The caller
// holds the commit slot.
func (c *packCut) startNonNative(ctx context.Context) (started bool) {
	for _, s := range c.sessions {
		if isNative(s) {
			continue
		}
		started = true
		c.nonNative.Add(1)
		call := func() {
			defer c.nonNative.Done()
			c.results.record(s, s.packWhenFree(ctx, PackOptions{Through: c.through, GC: c.req.GC}))
		}
		if !c.m.run(call) {
			call() // the mirror is closing, so ctx is done
		}
	}
	return started
}

// awaitNonNativeStart gives the non-native packs time to begin, while commits are blocked (rule K3).
func (c *packCut) awaitNonNativeStart(ctx context.Context) {
	_ = backoff.Sleep(ctx, c.m.tunables().Timeouts.PackSettle) // if cut short, the comparison detects any difference
}

// errNotCompared is why a pack skips a backend.
var errNotCompared = errors.New("backend rejoined during the pack and was not compared")

// packBackends returns when the packs of all in-sync backends have ended. It packs the native ones one at a
// time, because packing is I/O-heavy and reads must continue.
func (c *packCut) packBackends(ctx context.Context, agreement *packAgreement) {
	opts := PackOptions{Through: c.through, GC: c.req.GC, Decided: true, Garbage: c.garbage}
	for i, s := range c.unstaged {
		if agreement.covers(s) {
			c.results.record(s, s.packWhenFree(c.status.meter.Rewrite(ctx, i), opts))
		} else {
			c.results.record(s, errNotCompared)
		}
	}
	if c.staging != nil {
		c.staging.cleanUp(ctx)
	}
	c.nonNative.Wait()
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

// end removes the lock from the membership record and degrades the backends that lack objects. It returns
// the result of the pack.
func (c *packCut) end(ctx context.Context, found *packComparison) error {
	m := c.m
	ctx = context.WithoutCancel(ctx) // the lock must be removed even if the caller has canceled
	external := found.packedExternally(ctx, c.through)
	var errs *multierror.Error
	var packed []*session
	for _, s := range c.sessions {
		err := cmp.Or(c.results.failure(s), found.lost[s])
		switch {
		case err != nil:
			errs = multi.Append(errs, err)
		case c.earlier.StillMissedBy(s.Name(), c.through): // it stays marked unpacked for an earlier pack
		case len(external) > 0: // after an external pack, any backend may differ from the rest
		case found.isEqual(s) && !s.dead.Load():
			packed = append(packed, s)
		}
	}
	if found.err != nil {
		errs = multi.Append(errs, found.err)
	}
	for _, s := range c.sessions {
		if err := found.keeps[s]; err != nil {
			errs = multi.Append(errs, err)
		}
	}
	if err := m.pipeline.lock(ctx); err != nil {
		return multi.Append(errs, err)
	}
	err := c.recordEnd(ctx, packed, found.yielded == nil)
	m.pipeline.unlock()
	if err != nil {
		errs = multi.Append(errs, unavailable(err))
	}
	defer m.unparkAfterPack() // backends degraded below have not attempted a recovery yet
	for _, s := range c.sessions {
		if lack := found.lacks[s]; lack != nil {
			errs = multi.Append(errs, &BackendError{Backend: s.Name(), Op: "compare after pack", Err: lack})
			if !external[s] && m.meetsBothQuorums(len(c.sessions)-len(found.lacks)) {
				s.fault(lack)
			}
		}
	}
	return errs.ErrorOrNil()
}

// recordEnd removes the lock from the membership record, and the unpacked mark from the backends in packed that are
// still in sync. A pack that is not finished will be repeated. The caller holds the commit slot.
func (c *packCut) recordEnd(ctx context.Context, packed []*session, finished bool) error {
	c.m.ledger.packHasCut = false // if the write is not confirmed, bumpEpoch removes the lock
	return c.m.ledger.update(ctx, fmt.Sprintf("pack to %v ended", c.through), func(next *membership) {
		next.Lock = nil
		if finished {
			next.Unfinished = nil
		}
		for _, s := range packed {
			if e := next.Backends.Edit(s.Name()); e.InSync {
				e.Unpacked = false
			}
		}
	})
}

// cutWatchdog limits the time in which a backend reads the last few transactions, after it has
// called decide.
type cutWatchdog struct {
	*deadline.Watchdog
	m      *Mirror
	ctx    context.Context
	limit  time.Duration
	locked bool // the commit slot is held
}

func (m *Mirror) newCutWatchdog(ctx context.Context) *cutWatchdog {
	w := &cutWatchdog{m: m, limit: m.tunables().Timeouts.Vote}
	w.ctx, w.Watchdog = deadline.NewWatchdog(ctx, w.limit)
	return w
}

// blockCommits takes the commit slot until close, and resolves any in-doubt transaction.
func (w *cutWatchdog) blockCommits() error {
	if err := w.m.pipeline.lock(w.ctx); err != nil {
		return err
	}
	w.locked = true
	return w.m.settle(w.ctx)
}

func (w *cutWatchdog) close() {
	w.Stop()
	if w.locked {
		w.m.pipeline.unlock()
	}
}

// explain returns the error to report for a watched call that returned err.
func (w *cutWatchdog) explain(err error) error {
	if w.Expired() {
		return fmt.Errorf("remaining transactions were not read within %v: %w", w.limit, context.DeadlineExceeded)
	}
	if err == nil {
		err = w.ctx.Err()
	}
	return err
}

// settle resolves any difference between the backends' tails. The caller holds the commit slot.
func (m *Mirror) settle(ctx context.Context) error {
	if m.inDoubt.needsResolve() || !m.covers(m.view.Load()) {
		return m.inDoubt.resolve(ctx)
	}
	return nil
}
