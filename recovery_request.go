package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// This file is the operator's side of a recovery (recovery.go). A request goes to the supervisor of the backend, which
// runs one recovery at a time, and publishes its progress.

// RecoverOptions configures the resync of a backend by [Mirror.RecoverWith].
type RecoverOptions struct {
	// Full compares the entire history, instead of searching backward for the last common
	// transaction.
	Full bool
	// Rollback truncates the transactions that only the target backend holds, and saves them
	// next to its storage, which must be a [storage.Truncater]. Without Rollback, the resync of such
	// a backend fails with a [*DivergedError]. If truncation is not enough, for example
	// because the target was packed further than the other backends, its entire log is saved
	// in the same way and copied again.
	Rollback bool
	// NoWait makes the resync fail with a [*BusyError] instead of interrupting a pack or waiting
	// for it.
	NoWait bool
}

// Recover resyncs a backend: it opens the backend, compares its log, copies the missing
// transactions and adds it to the in-sync set. It returns when the resync is complete, or
// immediately if the backend is already in sync. If ctx is done, the resync stops, and the
// next resync resumes from that point.
//
// A disabled backend is re-enabled as soon as it responds. Recover also clears the warning
// that the backend was found with an older state and overwritten. Unlike an automatic resync, it
// fills a file backend that has a restore beside it, or whose disk is no longer mounted.
//
// Recover returns a [*DivergedError] if the backend's log has diverged, an [*InvalidError]
// for an unknown name, or an error from a backend. It fails for the last in-sync backend while
// that lacks its data file.
func (m *Mirror) Recover(ctx context.Context, name string) error {
	return m.RecoverWith(ctx, name, RecoverOptions{})
}

// RecoverWith is like [Mirror.Recover], but takes options.
func (m *Mirror) RecoverWith(ctx context.Context, name string, opts RecoverOptions) error {
	acknowledgeErr := m.acknowledgeOverwritten(ctx, name)
	recoverErr := m.requestRecovery(ctx, recoverRequest{op: "recover", opts: opts}, name)
	return cmp.Or(recoverErr, acknowledgeErr)
}

// requestRecovery has the named backend's supervisor carry out r, and waits for the result.
func (m *Mirror) requestRecovery(ctx context.Context, r recoverRequest, name string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	for {
		err := m.recoverBackend(ctx, r, b)
		if err == nil || !b.hasLeft() || r.opts.Rollback { // a rollback must not apply to a replacement storage
			return err
		}
		if b = m.backendNamed(name); b == nil { // otherwise b was replaced: repeat the request for the new backend
			return err
		}
	}
}

func (m *Mirror) recoverBackend(ctx context.Context, r recoverRequest, b *backend) error {
	snap := b.snapshot()
	r.disabled, r.by = snap.disabled, r.initiator(snap.role.Actual)
	if next := snap.successor; next != nil && !r.promote { // recover the replacement storage instead
		if !snap.mayServe() {
			if err := next.replaceInPlace(ctx, r.opts.NoWait); err != nil {
				return err
			}
		}
		return next.resync(ctx, r.opts, r.by)
	}
	for {
		err := b.requestRecovery(ctx, r)
		if !errtype.Is[*BusyError](err) || r.opts.NoWait {
			return err
		}
		// Wait here, so that the supervisor stays free for other work.
		if err := m.exclusion.AwaitRecovery(ctx, b.cfg.Name, b.snapshot().role.Actual == RoleFull); err != nil {
			return err
		}
	}
}

// requestRecovery sends r to the supervisor of b and waits for the result.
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
	op        string
	promote   bool // make the backend full
	disabled  int  // backendState.disabled at the time of the request
	automatic bool // no operator has requested it
	by        initiator
	ctx       context.Context
	opts      RecoverOptions
	done      chan error
}

// serve carries out r, on the supervisor.
func (b *backend) serve(r *recoverRequest, f *follower) error {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	defer context.AfterFunc(b.m.ctx, cancel)()
	if !r.automatic {
		b.editChecks((*backendChecks).clearIncidents)
	}
	if err := b.checkLostFile(ctx); err != nil {
		return err
	}
	if b.snapshot().state == StateSuspect {
		// A new disk cannot be opened while the record lists b, which is the case if the membership store had failed too.
		_ = b.settleSuspect(false) // the next step reports why b has to stay
	}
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
		return f.resume(ctx, r)
	case role == RoleSpare && !r.promote:
		return b.standBy(ctx, r)
	}
	if state == StateDisabled {
		if err := b.readmit(ctx, r); err != nil {
			return err
		}
	}
	return b.recover(ctx, r.opts, joinMode{promotes: role != RoleFull}, r.by)
}

// checkLostFile repeats the health check of a serving backend that has lost its file, so that b becomes suspect
// if the file is back. It fails if b still serves, because there is then no other backend to fill it from.
func (b *backend) checkLostFile(ctx context.Context) error {
	s := b.snapshot().session
	if s == nil || !s.serves() || !s.lost.Load() {
		return nil
	}
	err := deadline.Do(ctx, b.m.detached(s.Timeouts().Check), func(context.Context) error { return s.checkStorage(0) })
	if ctx.Err() != nil {
		return ctx.Err()
	}
	s.handleProbe(err)
	if s.serves() {
		return err
	}
	return nil
}

// confirm verifies that the in-sync backend b holds the expected log. If its log differs, b leaves the
// in-sync set, provided that enough other backends remain.
func (b *backend) confirm(ctx context.Context) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	snap := b.snapshot()
	s, last := snap.session, snap.view.last
	if !snap.connected() {
		return m.inDoubt.resolve(ctx)
	}
	reason, err := onWorker(ctx, m, "inspect", s, func(ctx context.Context) (string, error) {
		end, err := s.storage.LastTID(ctx)
		if err == nil && end != last {
			return fmt.Sprintf("%s ends at %v, expected %v", s.storage.Name(), end, last), nil
		}
		if err != nil {
			return "", err
		}
		return m.membership().lacks(ctx, s.storage, m.membership().Last)
	})
	hasExpectedLog := err == nil && reason == ""
	if hasExpectedLog || ctx.Err() != nil {
		return ctx.Err()
	}
	if reason != "" {
		s.fault(errors.New(reason))
	}
	return m.inDoubt.resolve(ctx)
}

// readmit re-enables b at an operator's request, as soon as b can be opened. This is recorded
// before the recovery, so that a restart resumes it.
func (b *backend) readmit(ctx context.Context, r *recoverRequest) error {
	m := b.m
	if err := m.exclusion.CheckRecovery(b.cfg.Name, !r.opts.NoWait && b.snapshot().role.Actual == RoleFull); err != nil {
		return err
	}
	opening, cancel := b.startTask(ctx, func(s backendState) bool { return s.disabled == r.disabled })
	if opening == nil {
		return b.checkSuperseded(r)
	}
	defer cancel()
	if _, err := b.ensureOpen(opening, r.by); err != nil {
		return cmp.Or(b.checkSuperseded(r), err)
	}
	return b.enable(ctx, r, b.becomeEnabled)
}

// checkSuperseded returns an error if an operator has disabled or removed b since r was made.
func (b *backend) checkSuperseded(r *recoverRequest) error {
	if b.snapshot().disabled == r.disabled && !b.hasLeft() {
		return nil
	}
	return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %s was disabled or removed during the operation", b.cfg.Name)}
}

// enable records that b is no longer disabled, and runs transition before releasing the commit
// slot. It fails if b was disabled again since r was made.
func (b *backend) enable(ctx context.Context, r *recoverRequest, transition func()) error {
	m := b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if err := b.checkSuperseded(r); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	name := b.cfg.Name
	if err := m.ledger.update(ctx, name+" re-enabled", func(next *membership) { next.Backends.Edit(name).Disabled = false }); err != nil {
		return err
	}
	transition()
	m.ClearWarning(WarningBlobsMissing, name)
	return nil
}

// Recoveries returns the progress of all running resyncs.
func (m *Mirror) Recoveries() []RecoveryProgress {
	var all []RecoveryProgress
	for _, b := range m.Status().Backends {
		if b.Recovery != nil {
			all = append(all, *b.Recovery)
		}
	}
	return all
}

// RecoveryPhase is a phase of a resync.
type RecoveryPhase string

// The phases of a resync, in order.
const (
	PhaseCompare RecoveryPhase = "compare"
	PhaseCopy    RecoveryPhase = "copy"
	PhaseAlign   RecoveryPhase = "align"
	PhaseJoin    RecoveryPhase = "join"
)

// RecoveryProgress describes the progress of a resync.
type RecoveryProgress struct {
	Backend string        `json:"backend"`
	Phase   RecoveryPhase `json:"phase"`
	Started time.Time     `json:"started"`
	TID     TID           `json:"tid"`    // the last transaction copied
	Target  TID           `json:"target"` // the last transaction to copy, as currently known
	// Transactions and Bytes count the work done. TransactionsToDo and BytesToDo count the
	// remaining work, and are -1 until it is known.
	Transactions     int64 `json:"transactions"`
	Bytes            int64 `json:"bytes"`
	TransactionsToDo int64 `json:"transactions_to_do"`
	BytesToDo        int64 `json:"bytes_to_do"`
	// Rate is the copy rate in bytes per second, and Left is the estimated remaining time.
	// They are 0 while unknown.
	Rate float64  `json:"rate"`
	Left Duration `json:"left_ns"`
}

// String describes the progress in one line.
func (p *RecoveryProgress) String() string {
	s := fmt.Sprintf("%s: %d transactions, %d bytes copied up to %v", p.Phase, p.Transactions, p.Bytes, p.TID)
	if p.TransactionsToDo >= 0 {
		s += fmt.Sprintf(", %d remaining", p.TransactionsToDo)
	} else if p.BytesToDo > 0 {
		s += fmt.Sprintf(", %d bytes remaining", p.BytesToDo)
	}
	if p.Left > 0 {
		s += fmt.Sprintf(", %v left", time.Duration(p.Left).Round(time.Second))
	}
	return s
}

// progressInterval is the minimum time between two progress events.
const progressInterval = 100 * time.Millisecond

// progress updates the recovery's status and emits an event. Unless always is set, events are
// rate-limited.
func (c *copier) progress(always bool, update func(*RecoveryProgress)) {
	now := c.m.now()
	c.b.updateProgress(now, func(p *RecoveryProgress) bool {
		update(p)
		if seconds := now.Sub(p.Started).Seconds(); seconds > 0 {
			p.Rate = float64(p.Bytes) / seconds
			if p.Transactions > 0 && p.TransactionsToDo > 0 {
				p.Left = Duration(progress.Left(now.Sub(p.Started), float64(p.Transactions)/float64(p.Transactions+p.TransactionsToDo)))
			} else if p.Bytes > 0 && p.BytesToDo > 0 {
				p.Left = Duration(progress.Left(now.Sub(p.Started), float64(p.Bytes)/float64(p.Bytes+p.BytesToDo)))
			}
		}
		if !always && now.Sub(c.lastEvent) < progressInterval {
			return false
		}
		c.lastEvent = now
		return true
	})
}
