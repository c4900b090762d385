package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
)

// settle makes sure that the backends are equal. The commit slot is held.
func (p *packing) settle(ctx context.Context) error {
	m := p.m
	if m.doubts.unresolved != nil || !m.covers(m.view.Load()) {
		return m.doubts.resolve(ctx)
	}
	return nil
}

// makeCut writes the record and starts those that decide for themselves (K3). The
// commit slot is held.
func (p *packing) makeCut(ctx context.Context) error {
	if err := p.writeCut(ctx); err != nil {
		return err
	}
	for _, s := range p.sessions {
		if native(s) {
			p.finders = append(p.finders, s)
		}
	}
	p.settleOthers(ctx, p.startOthers(ctx))
	return nil
}

// writeCut writes the record of the cut. The commit slot is held.
func (p *packing) writeCut(ctx context.Context) error {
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
	p.before, p.lastHorizon = m.ledger.current().Unpacked, m.ledger.current().PackHorizon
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

// startOthers starts the packs of those that decide for themselves, and tells whether
// there are any.
func (p *packing) startOthers(ctx context.Context) (started bool) {
	for _, s := range p.sessions {
		if native(s) {
			continue
		}
		started = true
		p.others.Add(1)
		call := func() {
			defer p.others.Done()
			p.packAt(ctx, s, PackOptions{Through: p.through, GC: p.opts.GC})
		}
		if !p.m.run(call) {
			call() // the mirror closes, and ctx has ended
		}
	}
	return started
}

// settleOthers gives those that were started the time to begin (K3).
func (p *packing) settleOthers(ctx context.Context, started bool) {
	if !started {
		return
	}
	timer := time.NewTimer(p.m.tuned().Timeouts.PackSettle)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done(): // compare will tell
	}
}

// packNatives packs one backend after the other: it is much work for a machine, and
// reads must go on.
func (p *packing) packNatives(ctx context.Context) {
	for _, s := range p.finders {
		p.packAt(ctx, s, PackOptions{Through: p.through, Decided: true, Garbage: p.garbage})
	}
}

// packAt packs one backend. A failure is noted, and is no fault: its data is as it was.
func (p *packing) packAt(ctx context.Context, s *session, opts PackOptions) {
	p.packed(s, s.packWhenFree(ctx, opts))
}

// packed notes how the pack of one backend has ended.
func (p *packing) packed(s *session, err error) {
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
func (p *packing) failure(s *session) error {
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
	return deadline.Do(ctx, s.m.detached(s.m.tuned().Timeouts.Pack), func(ctx context.Context) error {
		defer s.packs.Store(false)
		return packer.Pack(ctx, opts)
	})
}

// end writes the record and degrades those that lack something.
func (p *packing) end(ctx context.Context, c *packComparison) error {
	m := p.m
	ctx = context.WithoutCancel(ctx) // the lock must not stay, whoever gave up
	var errs *multierror.Error
	whole := make(map[string]bool)
	alone := p.packedAlone(ctx, c)
	for _, s := range p.sessions {
		switch err := p.failed[s]; {
		case err != nil:
			errs = multi.Append(errs, err)
		case c.lost[s] != nil:
			errs = multi.Append(errs, c.lost[s])
		case p.through < p.lastHorizon && slices.Contains(p.before, s.b.cfg.Name):
			// This one does not make up for the earlier pack, to a later time.
		case len(alone) > 0: // all may hold other objects than the rest
		case c.err == nil && c.lacks[s] == nil && c.keeps[s] == nil && !c.older[s] && !s.dead.Load():
			whole[s.b.cfg.Name] = true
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
		return whole[name] && slices.Contains(next.InSync, name)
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
		if len(p.sessions)-len(c.lacks) >= max(m.tuned().WriteQuorum, m.tuned().StartQuorum) {
			s.fault(lack)
		}
	}
	return errs.ErrorOrNil()
}
