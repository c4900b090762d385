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
		snap := b.snapshot()
		if snap.role.Actual != RoleAsync {
			*f = follower{b: b} // what it knew is not kept: others write there now
		}
		var err error
		more := false
		var again time.Duration
		switch state := snap.state; {
		case state != StateDisabled && snap.role.Actual == RoleAsync:
			if !snap.parked {
				more, err = f.step()
			}
		case state != StateDisabled && snap.role.Actual == RoleSpare:
			again, err = b.spare()
		case state == StateSuspect:
			err = b.settleSuspect(attempts.Current() > 0)
		case snap.recoversAutomatically():
			if err = b.recover(m.ctx, RecoverOptions{}, entry{}); err != nil && !m.closing() {
				m.cfg.Logger.Info("recovery failed", "backend", b.cfg.Name, "err", err)
			}
		case state == StateDisabled:
			err = b.close()
			b.release()
			attempts.Reset()
		case state == StateFailed && !snap.connected():
			err = b.close()
		case state == StateInSync:
			err = m.doubts.settle()
		}
		if snap = b.snapshot(); err == nil && snap.role.Actual == RoleFull && (snap.state == StateSuspect || snap.recoversAutomatically()) {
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

// recoversAutomatically reports whether the backend has failed and needs no operator to recover.
func (s snapshot) recoversAutomatically() bool {
	return s.state == StateFailed && !s.parked && s.backend.m.cfg.AutoRecover == AutoRecoverOn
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
		if b.snapshot().role.Actual != RoleAsync {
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

// close closes b's storage, if it is open.
func (b *backend) close() error {
	m := b.m
	s := b.detach(false)
	if s == nil {
		return nil
	}
	if err := s.close(); err != nil {
		m.cfg.Logger.Warn("backend was not closed properly", "backend", b.cfg.Name, "err", err)
	}
	return nil
}

// ensureOpen opens b's storage, a dead session's anew.
func (b *backend) ensureOpen(ctx context.Context) (*session, error) {
	snap := b.snapshot()
	if snap.connected() {
		return snap.session, nil
	}
	if err := b.close(); err != nil {
		return nil, err
	}
	return b.connect(snap.record.expecting(ctx, b))
}

// connect opens the storage of b and makes it b's session. A failure becomes b's reason.
func (b *backend) connect(ctx context.Context) (*session, error) {
	s, err := b.open(ctx)
	if err != nil {
		b.setReason(err.Error())
		return nil, err
	}
	if !b.attach(s, "") {
		return nil, errors.Join(ErrClosed, s.close())
	}
	return s, nil
}

// settleSuspect brings a backend that failed while the record names it out of the
// record, or back. reopen is false at the first attempt: first the others go on
// without it, and a transaction that has voted there may end.
func (b *backend) settleSuspect(reopen bool) error {
	m := b.m
	if reopen {
		ctx, cancel := b.startTask(m.ctx, func(s backendState) bool { return s.state == StateSuspect })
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
	if b.snapshot().state != StateSuspect {
		return nil // a commit dropped it meanwhile
	}
	return m.doubts.resolve(m.ctx)
}

// foreign is told of transactions that others made at a backend. It must not wait.
func (s *session) foreign(inv Invalidation) {
	if inv.TID <= s.m.view.Load().last || s.dead.Load() || s.b.snapshot().role.Actual != RoleFull {
		return
	}
	s.m.doubts.foreign.Store(true)
	s.b.wake()
}
