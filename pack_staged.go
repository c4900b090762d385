package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/siblings"
)

// A staged pack is used when all native backends are StagedPackers (rule K2):
//
//	find     One backend finds the garbage as of the pack time. Commits continue.
//	prepare  Each backend prepares its packed state (pack_idle.go). Commits continue.
//	relink   The finder reads the transactions committed since. Garbage that they reference
//	         is removed from the set, and all backends prepare again.
//	cut      Holding the commit slot, it reads the few remaining transactions. If they
//	         reference garbage, release the slot and prepare again. Otherwise record the
//	         cut, start the non-native packs, and switch all native backends.
//
// No commit falls between the decision and the switch, so every backend removes exactly what is
// garbage at the cut. An error before the cut is recorded changes nothing.
//
// Crash points: before the cut is recorded, no backend has changed, and each discards its prepared
// state when it is opened. Between the first and the last switch, some backends are packed, and
// nothing has been committed since the cut.

// maxPrepares limits how often a pack starts over because garbage was referenced again.
const maxPrepares = 4

// shortPack is the duration up to which a pack catches up only once before its cut.
const shortPack = time.Second

func canStage(s *session) bool {
	_, err := Can[StagedPacker](s.storage)
	return err == nil
}

// packStaged finds the garbage, prepares the native backends and switches them. Only the finder can
// check for new references: another backend may have lost some of the garbage, and the references
// in it, in an earlier pack. If the finder fails, the garbage is found again.
func (p *packRun) packStaged(ctx context.Context, natives []*session) error {
	p.staged, p.order, p.began = make(map[*session]*guard.StagedPack), natives, time.Now()
	p.callsBefore = p.clientCalls()
	for attempt := range maxPrepares {
		if p.needsGarbage() && p.finder == nil {
			if err := p.findForAll(ctx); err != nil {
				return err
			}
		}
		p.decided = true
		if err := p.prepare(ctx, natives); err != nil {
			p.endStaged(ctx)
			return err
		}
		linked, err := p.cutAndSwitch(ctx, attempt == 0)
		if p.cut == 0 && p.needsGarbage() && p.staged[p.finder] == nil && ctx.Err() == nil {
			p.endStaged(ctx)
			p.m.cfg.Logger.Info("backend that detected the garbage failed; repeating garbage detection", "backend", p.finder.b.cfg.Name, "tid", p.through)
			p.finder = nil
			continue
		}
		if err != nil && p.cut == 0 {
			p.endStaged(ctx)
			return err
		}
		if len(linked) == 0 {
			return err
		}
		p.endStaged(ctx)
		if err := p.linkedAgain(linked); err != nil {
			return err
		}
		if err := p.subtractLater(ctx); err != nil {
			return err
		}
		p.m.cfg.Logger.Info("garbage was referenced again; repeating pack preparation", "tid", p.through, "objects", len(linked))
	}
	if p.needsGarbage() && p.finder == nil {
		return p.failures()
	}
	return &InvalidError{Op: "pack", Reason: "garbage was repeatedly referenced again during the pack; pack to an earlier time"}
}

// needsGarbage reports whether a backend must find the garbage.
func (p *packRun) needsGarbage() bool { return p.opts.GC && !p.opts.Decided }

// findForAll finds the garbage on an eligible backend that has not failed, and subtracts what other
// storages reach.
func (p *packRun) findForAll(ctx context.Context) error {
	able, err := p.eligibleFinders()
	if err != nil {
		return err
	}
	able = slices.DeleteFunc(slices.Clone(able), p.hasFailed)
	if len(able) == 0 {
		return p.failures()
	}
	if err := compare.TryFinders(ctx, p.m.env(), able, p.findOnly); err != nil {
		return err
	}
	return p.searchSiblings(ctx)
}

func (p *packRun) hasFailed(s *session) bool { return s.dead.Load() || p.failed[s] != nil }

// failures returns the errors that explain why no backend is left.
func (p *packRun) failures() error {
	if err := multi.Values(p.failed); err != nil {
		return err
	}
	return &UnavailableError{Need: 1} // their sessions have ended
}

// findOnly finds the garbage on s without making the cut.
func (p *packRun) findOnly(ctx context.Context, s *session) error {
	w := p.newCutWatchdog(ctx)
	defer w.close()
	last := TID(0)
	found, err := p.find(p.status.meter.Find(w.ctx), s, func(context.Context) error {
		v := p.m.view.Load()
		last = v.last    // the backend has read at least this far
		if !p.needKept { // finding the kept objects starts now, and may take as long again
			w.Arm()
		}
		return mayDecide(v, s)
	})
	err = w.explain(err)
	if err == nil && s.dead.Load() {
		err = fmt.Errorf("backend failed during the operation")
	}
	if err == nil {
		p.found, p.finder = last, s
		err = p.acceptGarbage(found)
	}
	return err
}

// cutWatchdog limits the time in which a backend reads the last few transactions, after it has
// called decide.
type cutWatchdog struct {
	*deadline.Watchdog
	p      *packRun
	ctx    context.Context
	limit  time.Duration
	locked bool // the commit slot is held
}

func (p *packRun) newCutWatchdog(ctx context.Context) *cutWatchdog {
	w := &cutWatchdog{p: p, limit: p.m.tunables().Timeouts.Vote}
	w.ctx, w.Watchdog = deadline.NewWatchdog(ctx, w.limit)
	return w
}

// blockCommits takes the commit slot until close, and resolves any in-doubt transaction.
func (w *cutWatchdog) blockCommits() error {
	if err := w.p.m.pipeline.lock(w.ctx); err != nil {
		return err
	}
	w.locked = true
	return w.p.m.settle(w.ctx)
}

func (w *cutWatchdog) close() {
	w.Stop()
	if w.locked {
		w.p.m.pipeline.unlock()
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

// prepare stages the pack on each native backend and records individual failures. It returns an
// error if all of them fail.
func (p *packRun) prepare(ctx context.Context, natives []*session) error {
	p.status.announce(func(pp *PackProgress) { pp.Phase, pp.Garbage = PackPreparing, int64(len(p.garbage)) })
	opts := PackOptions{Through: p.through, GC: p.opts.GC, Decided: true, Garbage: p.garbage}
	var errs *multierror.Error
	outcomes := p.prepareTogether(ctx, slices.DeleteFunc(slices.Clone(natives), p.hasFailed), opts)
	for i, s := range natives {
		err, tried := outcomes[s]
		if !tried && !p.hasFailed(s) {
			var staged *guard.StagedPack
			if staged, err = s.storage.Stage(p.status.meter.Rewrite(ctx, i), ctx, opts); err == nil {
				p.staged[s] = staged
			}
		}
		if keepsGarbage := p.needsGarbage() && len(p.garbage) > 0 && errtype.Is[*InvalidError](err); keepsGarbage && !p.mixed {
			return p.prepareWithoutGarbage(ctx, natives, s, err)
		}
		if err != nil {
			s.notePackError(ctx, err)
			p.recordResult(s, err)
			errs = multi.Append(errs, p.failed[s])
		}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if len(p.staged) == 0 {
		if errs == nil { // all have failed since the garbage was found
			return &UnavailableError{Need: 1}
		}
		return errs
	}
	return nil
}

// prepareWithoutGarbage starts over after s has refused to remove garbage. The hosts of a cluster differ in
// pack-gc while it is being changed, and their backends must still hold the same objects.
func (p *packRun) prepareWithoutGarbage(ctx context.Context, natives []*session, s *session, refusal error) error {
	p.m.cfg.Logger.Warn("pack removes no garbage, because a backend refuses to", "backend", s.b.cfg.Name, "err", refusal)
	p.endStaged(ctx)
	p.opts.GC, p.garbage, p.finder, p.search, p.gcMayDiffer = false, nil, nil, nil, true
	return p.prepare(ctx, natives)
}

// drop records err for a backend that failed before its switch, and discards its prepared pack.
func (p *packRun) drop(ctx context.Context, s *session, err error) {
	p.recordResult(s, err)
	p.endOne(ctx, s)
}

// endStaged ends all prepared packs. Each deletes its prepared state or, after a switch, the state
// that it replaced.
func (p *packRun) endStaged(ctx context.Context) {
	for _, s := range p.prepared() {
		p.endOne(ctx, s)
	}
}

func (p *packRun) endOne(ctx context.Context, s *session) {
	staged := p.staged[s]
	delete(p.staged, s)
	if staged.Busy() { // waiting here would block every operation that waits for packs
		p.m.cfg.Logger.Warn("call from a cancelled pack has not returned yet", "backend", s.b.cfg.Name)
		staged.EndLater(context.WithoutCancel(ctx), func(err error) {
			if err != nil {
				p.m.cfg.Logger.Warn("cannot discard prepared pack", "backend", s.b.cfg.Name, "err", err)
			}
		})
		return
	}
	err := staged.End(context.WithoutCancel(ctx))
	if err != nil && p.cut != 0 && p.failure(s) == nil {
		p.recordResult(s, err)
	} else if err != nil {
		p.m.cfg.Logger.Warn("cannot discard prepared pack", "backend", s.b.cfg.Name, "err", err)
	}
}

// cutAndSwitch makes the cut and switches all backends, or returns the garbage that was referenced
// again. It releases the commit slot before returning.
func (p *packRun) cutAndSwitch(ctx context.Context, first bool) (linked []OID, err error) {
	// Uncertain references to equal oids may never cease, so they may cost only one preparation.
	if first || p.undoneAfterSearch() {
		if linked, err = p.reachedSince(ctx, (*siblings.Search).Update); len(linked) > 0 || err != nil {
			return linked, err
		}
	}
	p.catchUp(ctx)
	// After a long preparation, catching up and checking for new references take long too. What is
	// committed meanwhile must not be left for the switch.
	if time.Since(p.began) >= shortPack {
		if linked = p.relinkedSoFar(ctx); len(linked) > 0 {
			return linked, nil
		}
		p.catchUp(ctx)
	}
	for _, s := range p.prepared() {
		if p.needsGarbage() && s != p.finder {
			break
		}
		linked, refused, err := p.cutBy(ctx, s)
		if err == nil || refused || ctx.Err() != nil {
			return linked, err
		}
		p.drop(ctx, s, err)
	}
	return nil, p.failures()
}

// catchUp lets the prepared backends copy the concurrent commits, and drops those that fail.
func (p *packRun) catchUp(ctx context.Context) {
	for _, s := range p.prepared() {
		if err := p.staged[s].CatchUp(ctx); err != nil {
			p.drop(ctx, s, err)
		}
	}
}

// relinkedSoFar returns the garbage that was referenced again, without blocking commits. It drops a
// finder that fails.
func (p *packRun) relinkedSoFar(ctx context.Context) []OID {
	staged := p.staged[p.finder]
	if staged == nil {
		return nil
	}
	linked, err := staged.Relinked(ctx, p.found, func(context.Context) error { return nil })
	if err != nil {
		p.drop(ctx, p.finder, err)
		return nil
	}
	return linked
}

// prepared returns the prepared backends, starting with the finder.
func (p *packRun) prepared() []*session {
	all := slices.DeleteFunc(slices.Clone(p.order), func(s *session) bool { return p.staged[s] == nil })
	if i := slices.Index(all, p.finder); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all
}

// cutBy makes the cut based on what s has read. refused reports that the error is not a failure of
// s.
func (p *packRun) cutBy(ctx context.Context, s *session) (linked []OID, refused bool, err error) {
	m := p.m
	w := p.newCutWatchdog(ctx)
	defer w.close()
	decide := func(context.Context) error {
		err := w.blockCommits()
		if err == nil {
			err = p.undoneSince()
		}
		if refused = err != nil; !refused {
			err = mayDecide(m.view.Load(), s)
		}
		w.Arm() // commits are blocked now
		return err
	}
	if !p.opts.GC || p.opts.Decided {
		err = decide(ctx)
	} else {
		linked, err = p.staged[s].Relinked(w.ctx, p.found, decide)
		if !refused {
			err = w.explain(err)
		}
	}
	if err != nil || len(linked) > 0 {
		return linked, refused, err
	}
	if !w.locked {
		return nil, false, fmt.Errorf("backend checked for new references without requesting the commit lock")
	}
	if p.undoneAfterSearch() {
		if linked, err = p.reachedSince(w.ctx, (*siblings.Search).UpdateOwn); len(linked) > 0 || err != nil {
			return linked, true, w.explain(err)
		}
	}
	err = p.switchAll(ctx)
	return nil, err != nil, err
}

// switchAll records the cut and switches all prepared backends. The caller holds the commit slot.
func (p *packRun) switchAll(ctx context.Context) error {
	if err := p.writeCut(ctx); err != nil {
		return err
	}
	started := p.startNonNative(ctx)
	defer p.m.packing.Store(started)
	var wg sync.WaitGroup
	for _, s := range p.sessions {
		staged := p.staged[s]
		switch {
		case !native(s) || p.failure(s) != nil:
		case staged == nil:
			p.recordResult(s, fmt.Errorf("backend rejoined during the pack and was not prepared"))
		default:
			wg.Go(func() { p.switchOne(ctx, s, staged) })
		}
	}
	wg.Wait()
	p.awaitNonNativeStart(ctx, started)
	return nil
}

// switchOne switches one backend. As with a finish, a timeout is a fault, because the backend's
// state is then unknown.
func (p *packRun) switchOne(ctx context.Context, s *session, staged *guard.StagedPack) {
	err := staged.Switch(context.WithoutCancel(ctx))
	if errtype.Is[*deadline.AbandonedError](err) {
		s.fault(fmt.Errorf("switch to the packed storage: %w", err))
	}
	p.recordResult(s, err)
}

// mayDecide returns an error unless s is still in sync. A backend that failed or was demoted while
// it searched for garbage has missed commits that may reference it.
func mayDecide(v *view, s *session) error {
	if slices.Contains(v.sessions, s) {
		return nil
	}
	return errors.New("backend is no longer in sync")
}
