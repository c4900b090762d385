package raidstorage

import (
	"context"
	"errors"
	"time"
)

// supervised is the goroutine of one backend. It ends when the mirror closes or the
// backend leaves it.
func (b *backend) supervised(m *Mirror) func() {
	return func() {
		defer close(b.ended)
		if b.replaces != nil {
			<-b.replaces.ended // its waits have bounds
			b.replaces = nil
		}
		b.supervise()
		if b.hasLeft() {
			b.close()
		}
	}
}

// supervise does, whatever the state of b, what leads out of it.
//
//	suspect     close the storage; take it out of the record, or, where the mirror
//	            cannot do without it, open it again and see whether it is complete
//	failed      open it and recover it, with growing pauses (AutoRecover)
//	disabled    close it
//	async       one step of following, see follow.go
//	spare       close it, or put it in the place of one that failed, see spare.go
//	in sync     settle what is in doubt, if anything is
func (b *backend) supervise() {
	m := b.m
	attempts := m.newBackoff()
	f := &follower{b: b}
	for m.ctx.Err() == nil && !b.hasLeft() {
		select {
		case <-b.kick: // what it tells of is looked at now
		default:
		}
		if b.retryNow.Swap(false) {
			attempts.Shorten()
		}
		if b.roleNow() != RoleAsync {
			*f = follower{b: b} // what it knew is not kept: others write there now
		}
		var err error
		more := false
		var again time.Duration
		switch state, parked := b.stateNow(); {
		case state != StateDisabled && b.roleNow() == RoleAsync:
			if !parked {
				more, err = f.step()
			}
		case state != StateDisabled && b.roleNow() == RoleSpare:
			again, err = b.spare()
		case state == StateSuspect:
			err = b.settleSuspect(attempts.Current() > 0)
		case state == StateFailed && m.cfg.AutoRecover == AutoRecoverOn && !parked:
			if err = b.recover(m.ctx, RecoverOptions{}, entry{}); err != nil && !m.closing() {
				m.cfg.Logger.Info("recovery failed", "backend", b.cfg.Name, "err", err)
			}
		case state == StateDisabled:
			err = b.close()
			m.mu.Lock()
			b.releaseLocked()
			m.mu.Unlock()
			attempts.Reset()
		case state == StateFailed:
			err = b.closeIfDead()
		case state == StateInSync:
			err = m.doubts.settle()
		}
		if state, parked := b.stateNow(); err == nil && b.roleNow() == RoleFull && (state == StateSuspect ||
			state == StateFailed && m.cfg.AutoRecover == AutoRecoverOn && !parked) {
			attempts.Reset()
			continue // it moved on to a state in which there is something to do
		}
		if err == nil {
			attempts.Reset()
		} else {
			attempts.Next()
		}
		b.idle(f, max(attempts.Current(), again), more && err == nil)
	}
}

// Retry cancels the retry backoff of a failed backend, so that it is reopened and resynced now.
// Call it when the cause of the failure is known to be gone. It does not wait, and it has no
// effect on a backend that is unknown, in sync, disabled or waiting for an operator.
func (m *Mirror) Retry(name string) {
	if b := m.backendNamed(name); b != nil {
		b.retryNow.Store(true)
		b.wake()
	}
}

// idle waits for something to do: a kick, a request, or the end of the pause. With more
// it only looks for a request.
func (b *backend) idle(f *follower, pause time.Duration, more bool) {
	serve := func(r *recoverRequest) {
		err := b.serve(r, f)
		if b.roleNow() != RoleAsync {
			*f = follower{b: b} // before whoever asked can give it that role again
		}
		r.done <- err
	}
	if more {
		select {
		case r := <-b.requests:
			serve(r)
		default:
		}
		return
	}
	var after <-chan time.Time
	if pause > 0 {
		timer := time.NewTimer(pause)
		defer timer.Stop()
		after = timer.C
	}
	select {
	case <-b.kick:
	case <-after:
	case r := <-b.requests:
		serve(r)
	case <-b.left:
	case <-b.m.ctx.Done():
	}
}

func (b *backend) stateNow() (State, bool) {
	b.m.mu.Lock()
	defer b.m.mu.Unlock()
	return b.state, b.parked
}

// closeIfDead lets go of a storage that failed and that nobody is to open again.
func (b *backend) closeIfDead() error {
	b.m.mu.Lock()
	dead := b.session != nil && b.session.dead.Load()
	b.m.mu.Unlock()
	if dead {
		return b.close()
	}
	return nil
}

// close closes b's storage, if it is open.
func (b *backend) close() error {
	m := b.m
	m.mu.Lock()
	s := b.session
	if s != nil && s.b.state != StateInSync {
		b.session = nil
	} else {
		s = nil
	}
	m.mu.Unlock()
	if s == nil {
		return nil
	}
	if err := s.close(); err != nil {
		m.cfg.Logger.Warn("backend was not closed properly", "backend", b.cfg.Name, "err", err)
	}
	return nil
}

// wanted returns a context that ends with the parent, and when b is disabled, leaves or gets
// another role: nobody waits then until a long file was read. It is nil if still, which is
// asked with m.mu held, says that b is not wanted already.
func (b *backend) wanted(parent context.Context, still func() bool) (context.Context, context.CancelFunc) {
	b.m.mu.Lock()
	defer b.m.mu.Unlock()
	if b.hasLeft() || !still() {
		return nil, nil
	}
	ctx, cancel := context.WithCancel(parent)
	b.cancelRecovery = cancel
	return ctx, cancel
}

// ensureOpen opens b's storage, a dead session's anew.
func (b *backend) ensureOpen(ctx context.Context) (*session, error) {
	m := b.m
	m.mu.Lock()
	s := b.session
	ctx = m.ledger.current().expecting(ctx, b)
	m.mu.Unlock()
	if s != nil && !s.dead.Load() {
		return s, nil
	}
	if err := b.close(); err != nil {
		return nil, err
	}
	s, err := b.open(ctx)
	m.mu.Lock()
	closed := m.closed
	switch {
	case err == nil && !closed:
		b.session = s
	case err != nil && b.state != StateDisabled:
		b.reason = err.Error()
	}
	m.mu.Unlock()
	if closed && err == nil { // Close has gone by already
		return nil, errors.Join(ErrClosed, s.close())
	}
	return s, err
}

// settleSuspect brings a backend that failed while the record names it out of the
// record, or back. reopen is false at the first attempt: first the others go on
// without it, and a transaction that has voted there may end.
func (b *backend) settleSuspect(reopen bool) error {
	m := b.m
	if reopen {
		ctx, cancel := b.wanted(m.ctx, func() bool { return b.state == StateSuspect })
		if ctx == nil {
			return nil
		}
		defer cancel()
		if _, err := b.ensureOpen(ctx); err != nil {
			return err
		}
	}
	if err := m.pipeline.lock(m.ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if state, _ := b.stateNow(); state != StateSuspect {
		return nil // a commit dropped it meanwhile
	}
	return m.doubts.resolve(m.ctx)
}

// foreign is told of transactions that others made at a backend. It must not wait.
func (s *session) foreign(inv Invalidation) {
	if inv.TID <= s.m.view.Load().last || s.dead.Load() || s.b.roleNow() != RoleFull {
		return
	}
	s.m.doubts.foreign.Store(true)
	s.b.wake()
}

func (m *Mirror) backendNamed(name string) *backend {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, b := range m.backends {
		if b.cfg.Name == name {
			return b
		}
	}
	return nil
}
