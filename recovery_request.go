package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
)

// requestRecovery asks b's supervisor and waits for its answer.
func (b *backend) requestRecovery(ctx context.Context, r recoverRequest) error {
	r.ctx, r.done = ctx, make(chan error, 1)
	if r.promote {
		b.interrupt(StateFollowing) // a step of replication may take long
	}
	select {
	case b.requests <- &r:
	case <-ctx.Done():
		return ctx.Err()
	case <-b.left:
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %q was removed", b.cfg.Name)}
	case <-b.m.ctx.Done():
		return ErrClosed
	}
	select {
	case err := <-r.done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// recoverRequest asks a supervisor for a recovery.
type recoverRequest struct {
	op       string
	promote  bool // to full
	disabled int  // backend.disabled when it was asked for
	ctx      context.Context
	opts     RecoverOptions
	done     chan error
}

// serve carries out a request, on the supervisor.
func (b *backend) serve(r *recoverRequest, f *follower) error {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	defer context.AfterFunc(b.m.ctx, cancel)()
	if b.snapshot().state == StateSuspect {
		if err := b.settleSuspect(true); err != nil {
			return err
		}
	}
	if b.snapshot().state == StateInSync {
		if err := b.confirm(ctx); err != nil {
			return err
		}
	}
	snap := b.snapshot()
	state, role := snap.state, snap.role.Actual
	switch {
	case state == StateInSync:
		return nil
	case role == RoleAsync && !r.promote:
		return f.again(ctx, r)
	case role == RoleSpare && !r.promote:
		return b.standBy(ctx, r)
	}
	if state == StateDisabled {
		if err := b.readmit(ctx, r); err != nil {
			return err
		}
	}
	return b.recover(ctx, r.opts, entry{promotes: role != RoleFull})
}

// confirm makes sure that b, which is in sync, holds the log that it is believed to hold. If
// not it leaves the record, provided that others do.
func (b *backend) confirm(ctx context.Context) error {
	m := b.m
	if err := m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	snap := b.snapshot()
	s, last := snap.session, snap.view.last
	if !snap.connected() {
		return m.doubts.resolve(ctx)
	}
	reason, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (string, error) {
		end, err := s.timely.LastTID(ctx)
		if err == nil && end != last {
			return fmt.Sprintf("%s ends at %v, expected %v", s.storage.Name(), end, last), nil
		}
		if err != nil {
			return "", err
		}
		return m.ledger.current().lacks(ctx, s.timely, m.ledger.current().Last)
	})
	if err == nil && reason == "" || ctx.Err() != nil {
		return ctx.Err()
	}
	if reason != "" {
		s.fault(errors.New(reason))
	}
	return m.doubts.resolve(ctx)
}

// readmit ends that b is disabled, now that an operator wants it back and it answers: a
// restart that comes before it is in sync goes on with the recovery.
func (b *backend) readmit(ctx context.Context, r *recoverRequest) error {
	m := b.m
	if err := m.exclusion.busy("recover " + b.cfg.Name); err != nil {
		return err
	}
	opening, cancel := b.startTask(ctx, func(s backendState) bool { return s.disabled == r.disabled })
	if opening == nil {
		return b.overtaken(r)
	}
	defer cancel()
	if _, err := b.ensureOpen(opening); err != nil {
		return cmp.Or(b.overtaken(r), err)
	}
	return b.enable(ctx, r, b.becomeEnabled)
}

// overtaken returns an error if an operator has disabled b since r was made, or taken it out.
func (b *backend) overtaken(r *recoverRequest) error {
	if b.snapshot().disabled == r.disabled && !b.hasLeft() {
		return nil
	}
	return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
}

// enable takes out of the record that b is disabled, and gives it another state before
// anybody else can change the record. An operator who has disabled it since it was asked
// for wants something else.
func (b *backend) enable(ctx context.Context, r *recoverRequest, transition func()) error {
	m := b.m
	if err := m.pipeline.hold(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if err := b.overtaken(r); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	next := m.ledger.current().next(m.now(), b.cfg.Name+" re-enabled")
	next.Disabled = withoutNames(next.Disabled, b.cfg.Name)
	if err := m.ledger.set(context.WithoutCancel(ctx), next); err != nil {
		return err
	}
	transition()
	return nil
}
