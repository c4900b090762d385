package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
)

// A pack of native backends in two steps (rule K2), where all of them are StagedPackers:
//
//	find      one backend reads what is garbage at the pack time; commits go on
//	prepare   each backend makes ready what it will be, one after the other; commits go on
//	relink    one of them reads what was committed since the garbage was found. If that
//	          has linked garbage again it is taken out of the set, and all prepare again
//	cut       with the commit slot held: the rest is read, which is little; if that has
//	          linked garbage, the slot is freed and all prepare again. Else the record is
//	          written, those that decide for themselves are started, and all switch
//
// So what is dropped is exactly what is garbage at the cut, on all alike: nothing is
// between the decision and the switch, and what is linked later was there no more. An
// error before the record of the cut leaves all as it was.
//
// Crash points. Before the record of the cut no backend has changed, and what was prepared
// is removed when it is opened. Between the first and the last switch some are packed, and
// no commit was made since the cut.

// maxPrepares bounds how often garbage that is linked again makes all prepare anew.
const maxPrepares = 4

func canStage(s *session) bool {
	_, err := Can[StagedPacker](s.storage)
	return err == nil
}

// packStaged finds the garbage, prepares the native backends and has them switch. Only who
// found the garbage knows what links it again: another one may have lost some of it in an
// earlier pack, and with it what it refers to. If it fails the garbage is found anew.
func (p *packRun) packStaged(ctx context.Context, natives []*session) error {
	p.staged, p.order = make(map[*session]*serialPack), natives
	for range maxPrepares {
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
		linked, err := p.cutAndSwitch(ctx)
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
		p.m.cfg.Logger.Info("garbage was referenced again; repeating pack preparation", "tid", p.through, "objects", len(linked))
	}
	if p.needsGarbage() && p.finder == nil {
		return p.failures()
	}
	return &InvalidError{Op: "pack", Reason: "garbage was repeatedly referenced again during the pack; pack to an earlier time"}
}

// needsGarbage tells whether a backend has to find the garbage.
func (p *packRun) needsGarbage() bool { return p.opts.GC && !p.opts.Decided }

// findForAll has a backend find the garbage that has not failed.
func (p *packRun) findForAll(ctx context.Context) error {
	able, err := p.eligibleFinders()
	if err != nil {
		return err
	}
	able = slices.DeleteFunc(slices.Clone(able), func(s *session) bool { return s.dead.Load() || p.failed[s] != nil })
	if len(able) == 0 {
		return p.failures()
	}
	return compare.TryFinders(ctx, p.m.env(), able, p.findOnly)
}

// failures are why no backend is left.
func (p *packRun) failures() error {
	if err := multi.Values(p.failed); err != nil {
		return err
	}
	return &UnavailableError{Need: 1} // their sessions have ended
}

// findOnly finds the garbage at one backend, and decides nothing yet.
func (p *packRun) findOnly(ctx context.Context, s *session) error {
	w := p.newCutWatchdog(ctx)
	defer w.close()
	last := TID(0)
	found, err := deadline.CallWithCallback(w.ctx, p.m.detached(p.m.tunables().Timeouts.Pack), func() error {
		v := p.m.view.Load()
		last = v.last    // the backend has all of that, and may have read more
		if !p.needKept { // what others would drop it works out now, which may be as much as before
			w.Arm()
		}
		return mayDecide(v, s)
	}, func(ctx context.Context, ask func(context.Context) error) (garbageResult, error) {
		return p.find(ctx, s, ask)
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

// cutWatchdog bounds the time in which a backend reads the rest, after it was told to
// decide: it is little.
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
	return w.p.settle(w.ctx)
}

func (w *cutWatchdog) close() {
	w.Stop()
	if w.locked {
		w.p.m.pipeline.unlock()
	}
}

// explain returns the error of what was watched.
func (w *cutWatchdog) explain(err error) error {
	if w.Expired() {
		return fmt.Errorf("remaining transactions were not read within %v: %w", w.limit, context.DeadlineExceeded)
	}
	if err == nil {
		err = w.ctx.Err()
	}
	return err
}

// prepare has each backend make ready its pack. Those that fail are noted; it is an error
// if all do.
func (p *packRun) prepare(ctx context.Context, natives []*session) error {
	p.progress(true, func(pp *PackProgress) { pp.Phase, pp.Garbage = PackPreparing, int64(len(p.garbage)) })
	opts := PackOptions{Through: p.through, Decided: true, Garbage: p.garbage}
	var errs *multierror.Error
	for _, s := range natives {
		if s.dead.Load() || p.failed[s] != nil {
			continue
		}
		staged, err := deadline.Call(ctx, p.m.detached(p.m.tunables().Timeouts.Pack), func(ctx context.Context) (StagedPack, error) {
			return stage(ctx, s, opts)
		})
		if err != nil {
			p.recordResult(s, err)
			errs = multi.Append(errs, p.failed[s])
			continue
		}
		p.staged[s] = newSerialPack(staged)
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

// stage calls StagePack. What comes too late for its caller is ended.
func stage(ctx context.Context, s *session, opts PackOptions) (StagedPack, error) {
	packer, err := Can[StagedPacker](s.storage)
	if err != nil {
		return nil, err
	}
	staged, err := packer.StagePack(ctx, opts)
	if err == nil && ctx.Err() != nil {
		_ = staged.End(context.WithoutCancel(ctx)) // nothing was changed, and nobody waits
		return nil, ctx.Err()
	}
	return staged, err
}

// drop ends the pack of one backend that failed before it has switched.
func (p *packRun) drop(ctx context.Context, s *session, err error) {
	p.recordResult(s, err)
	p.endOne(ctx, s)
}

// endStaged ends what was prepared: it is removed, or what it has replaced is.
func (p *packRun) endStaged(ctx context.Context) {
	for _, s := range p.prepared() {
		p.endOne(ctx, s)
	}
}

func (p *packRun) endOne(ctx context.Context, s *session) {
	staged := p.staged[s]
	delete(p.staged, s)
	if staged.busy() { // it would keep everything that waits for packs waiting
		p.m.cfg.Logger.Warn("call from a cancelled pack has not returned yet", "backend", s.b.cfg.Name)
		p.m.run(func() {
			if err := staged.End(context.WithoutCancel(ctx)); err != nil {
				p.m.cfg.Logger.Warn("cannot discard prepared pack", "backend", s.b.cfg.Name, "err", err)
			}
		})
		return
	}
	err := deadline.Do(context.WithoutCancel(ctx), p.m.detached(p.m.tunables().Timeouts.Pack), func(ctx context.Context) error {
		return staged.End(ctx)
	})
	if err != nil && p.cut != 0 && p.failure(s) == nil {
		p.recordResult(s, err)
	} else if err != nil {
		p.m.cfg.Logger.Warn("cannot discard prepared pack", "backend", s.b.cfg.Name, "err", err)
	}
}

// cutAndSwitch makes the cut and has all switch, or returns the garbage that was linked
// again. The commit slot is free again when it returns.
func (p *packRun) cutAndSwitch(ctx context.Context) (linked []OID, err error) {
	for _, s := range p.prepared() {
		staged := p.staged[s]
		err := deadline.Do(ctx, p.m.detached(p.m.tunables().Timeouts.Pack), func(ctx context.Context) error {
			return staged.CatchUp(ctx)
		})
		if err != nil {
			p.drop(ctx, s, err)
		}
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

// prepared are the backends that are prepared, who found the garbage first.
func (p *packRun) prepared() []*session {
	all := slices.DeleteFunc(slices.Clone(p.order), func(s *session) bool { return p.staged[s] == nil })
	if i := slices.Index(all, p.finder); i > 0 {
		all[0], all[i] = all[i], all[0]
	}
	return all
}

// cutBy makes the cut by what s has read. refused: it is not s that is in the way.
func (p *packRun) cutBy(ctx context.Context, s *session) (linked []OID, refused bool, err error) {
	m := p.m
	w := p.newCutWatchdog(ctx)
	defer w.close()
	decide := func() error {
		err := w.blockCommits()
		if err == nil {
			err = p.undoneSince()
		}
		if refused = err != nil; !refused {
			err = mayDecide(m.view.Load(), s)
		}
		w.Arm() // commits wait now
		return err
	}
	if !p.opts.GC || p.opts.Decided {
		err = decide()
	} else {
		staged := p.staged[s]
		linked, err = deadline.CallWithCallback(w.ctx, m.detached(m.tunables().Timeouts.Pack), decide,
			func(ctx context.Context, ask func(context.Context) error) ([]OID, error) {
				return staged.Relinked(ctx, p.found, ask)
			})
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
	err = p.switchAll(ctx)
	return nil, err != nil, err
}

// switchAll writes the record of the cut and has all switch. The commit slot is held.
func (p *packRun) switchAll(ctx context.Context) error {
	if err := p.writeCut(ctx); err != nil {
		return err
	}
	started := p.startNonNative(ctx)
	defer p.m.packs.end() // nothing is foretold where others pack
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

// switchOne has one backend switch. One that does not answer is dropped, like one that
// does not answer to a finish: nobody knows what it is now.
func (p *packRun) switchOne(ctx context.Context, s *session, staged *serialPack) {
	err := deadline.Do(context.WithoutCancel(ctx), p.m.detached(p.m.tunables().Timeouts.Finish), func(ctx context.Context) error {
		return staged.Switch(ctx)
	})
	if isA[*deadline.AbandonedError](err) {
		s.fault(fmt.Errorf("switch to the packed storage: %w", err))
	}
	p.recordResult(s, err)
}

// mayDecide returns an error unless s has all that was committed: one that failed, or was
// demoted, since it was asked what is garbage does not know what was linked meanwhile.
func mayDecide(v *view, s *session) error {
	if slices.Contains(v.sessions, s) {
		return nil
	}
	return errors.New("backend is no longer in sync")
}

// serialPack makes one call of a staged pack at a time: a call that was given up, as a disk
// hangs, may still be at it when the pack is to end.
type serialPack struct {
	slot   chan struct{} // one
	staged StagedPack
}

func newSerialPack(staged StagedPack) *serialPack { return &serialPack{make(chan struct{}, 1), staged} }

// busy tells whether a call that was given up is still at it: others have ended before
// their caller goes on.
func (o *serialPack) busy() bool { return len(o.slot) > 0 }

// lock takes the slot until the function that it returns is called.
func (o *serialPack) lock() (unlock func()) {
	o.slot <- struct{}{}
	return func() { <-o.slot }
}

func (o *serialPack) Relinked(ctx context.Context, after TID, decide func(context.Context) error) ([]OID, error) {
	defer o.lock()()
	return o.staged.Relinked(ctx, after, decide)
}

func (o *serialPack) CatchUp(ctx context.Context) error {
	defer o.lock()()
	return o.staged.CatchUp(ctx)
}

func (o *serialPack) Switch(ctx context.Context) error {
	defer o.lock()()
	return o.staged.Switch(ctx)
}

func (o *serialPack) End(ctx context.Context) error {
	defer o.lock()()
	return o.staged.End(ctx)
}
