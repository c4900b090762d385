package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/transform"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/storage"
)

// backend is one replica of a running mirror. Its supervisor goroutine (see supervise) opens,
// recovers and closes its storage.
type backend struct {
	m   *Mirror
	cfg Backend

	kick     chan struct{}        // wakes the supervisor; capacity 1, so that wakeups coalesce
	requests chan *recoverRequest // requests to the supervisor, served one at a time
	left     chan struct{}        // closed, with Mirror.mu held, when the backend is removed
	ended    chan struct{}        // closed when the supervisor has exited
	replaces *backend             // must be closed before this backend is opened; may be nil

	loads, loadErrors, commits, faults, repairs, latency atomic.Int64 // latency in ns

	retryNow      atomic.Bool                   // set by Mirror.Retry: the supervisor resets its backoff
	storages      atomic.Int32                  // storages that are open, opening or not yet closed
	cancelledOpen atomic.Pointer[chan struct{}] // closed when that opener has returned, and its storage is closed
	codecChecked  atomic.Bool                   // see checkCodec
	failsGC       atomic.Bool                   // a codec hid its references when last opened

	reads       guard.History
	finishTimes latency.Histogram
	checks      backendChecks

	backendState // guarded by Mirror.mu; accessed only in backend_state.go
}

// hasLeft reports whether b has been removed from the mirror.
func (b *backend) hasLeft() bool {
	select {
	case <-b.left:
		return true
	default:
		return false
	}
}

// panicked logs a panic of b's storage and returns it as an error.
func (b *backend) panicked(p any) error {
	b.m.cfg.Logger.Error("bug: a backend panicked", "backend", b.cfg.Name, "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
	return fmt.Errorf("backend panicked: %v", p)
}

// maxStorages limits how many of a backend's storages may hang in open or close. Each may occupy a
// thread, and a disk may hang for weeks.
const maxStorages = 8

// open opens the storage of b. It gives up Timeouts.Open after the last call of StillOpening, even
// if the opener ignores its context. A storage that arrives later is closed.
func (b *backend) open(parent context.Context, by initiator) (*session, error) {
	m := b.m
	if n := b.storages.Load(); n >= maxStorages {
		return nil, &BackendError{
			Backend: b.cfg.Name,
			Op:      "open",
			Err:     fmt.Errorf("%d earlier attempts are still hanging: %w", n, context.DeadlineExceeded),
		}
	}
	ctx, cancel := deadline.WithTimeout(parent, m.tunables().Timeouts.Open)
	defer cancel()
	found, file := new(placement.State), m.rescues.NewFile()
	file.Report = b.reportRescue
	ctx = openargs.With(ctx, func(a *openargs.Args) {
		a.ReadTimeout = m.readTimeout
		a.Cache = m.cache
		a.Peers = b
		a.File = file
		a.OnDamage = func(tid uint64) { m.damage.AddTransaction(b.cfg.Name, TID(tid)) }
		a.Placement = b.placementRequest(by)
		a.Found = found
		a.BelowCodec = m.belowCodec
		a.Disks = m.disks
	})
	type opened struct {
		storage Storage
		err     error
	}
	done, ended := make(chan opened), make(chan struct{})
	b.storages.Add(1)
	m.run(func() {
		defer close(ended)
		var o opened
		if o.storage, o.err = b.openStorage(ctx); o.err == nil {
			if o.err = m.canMirror(ctx, o.storage); o.err != nil {
				o.err = errors.Join(o.err, o.storage.Close())
			}
		}
		taken := false
		select {
		case done <- o:
			taken = o.err == nil
		case <-ctx.Done():
			if o.err == nil {
				o.storage.Close()
			}
		}
		if !taken {
			b.storages.Add(-1)
		}
	})
	select {
	case o := <-done:
		if o.err != nil {
			return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: b.explainHold(o.err)}
		}
		s := b.newSession(o.storage, *found, file)
		if err := s.checkCodec(parent, o.storage); err != nil {
			return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: errors.Join(err, s.close())}
		}
		b.failsGC.Store(transform.HidesReferences(o.storage) && nonNative(s))
		_, nested := o.storage.(*Mirror) // it may get other backends later
		if nested || !s.replica.GivesData() {
			txlink.Set(m, m.txHooks(false))
		}
		return s, nil
	case <-ctx.Done():
		if errors.Is(ctx.Err(), context.Canceled) {
			b.cancelledOpen.Store(&ended)
		}
		return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: ctx.Err()}
	}
}

// awaitCancelledOpen waits for an opener that was cancelled, because it may still lock and write the backend's
// files. It abandons one that takes longer than Timeouts.Open.
func (b *backend) awaitCancelledOpen() {
	ended := b.cancelledOpen.Swap(nil)
	if ended == nil {
		return
	}
	select {
	case <-*ended:
	case <-time.After(b.m.tunables().Timeouts.Open):
	case <-b.m.ctx.Done():
	}
}

// openStorage calls the configured opener, and turns a panic or a nil result into an error.
func (b *backend) openStorage(ctx context.Context) (s Storage, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = b.panicked(p)
		}
	}()
	if s, err = b.cfg.Open(ctx); err == nil && s == nil {
		err = errors.New("Open returned no storage")
	}
	return s, err
}

// canMirror rejects a remote storage that cannot accept explicit tids, which every backend must.
func (m *Mirror) canMirror(ctx context.Context, s Storage) error {
	if _, err := Can[storage.Remote](s); err != nil {
		return nil
	}
	txn, err := s.Begin(ctx, Meta{TID: storage.TIDFromTime(m.now())}) // sends nothing and takes no lock
	if err == nil {
		return txn.Abort(ctx)
	}
	if !errors.Is(err, errors.ErrUnsupported) {
		return nil // a later call reports it, if it persists
	}
	return fmt.Errorf("storage cannot be a mirror backend because it cannot store transactions with given tids (a file storage can; "+
		"a mapping or demo storage behind a ZEO server cannot): %w", err)
}

// wakeAll wakes all supervisors.
func (m *Mirror) wakeAll() {
	for _, snap := range m.snapshots() {
		snap.backend.wake()
	}
}

// wake makes the supervisor check the state of b.
func (b *backend) wake() {
	select {
	case b.kick <- struct{}{}:
	default:
	}
}

// State is the health of one backend. Each constant describes what is known in that state,
// and how a backend leaves it.
type State int

const (
	// StateFailed means that the backend is not in the in-sync set, and may lack
	// acknowledged transactions. It leaves this state through a resync or [Mirror.Disable].
	StateFailed State = iota
	// StateInSync means that the backend holds every acknowledged transaction, takes part in
	// every commit and serves reads. It leaves this state through a fault or
	// [Mirror.Disable].
	StateInSync
	// StateSuspect means that the membership record still lists the backend as in sync, but
	// a call failed, so it receives no requests. It leaves this state when the record is
	// updated, or when it has been reopened and found complete.
	StateSuspect
	// StateRecovering means that a resync is copying missing transactions to the backend. It
	// leaves this state by joining the in-sync set, or through a failure or
	// [Mirror.Disable].
	StateRecovering
	// StateDisabled means that an operator took the backend out of service. Only
	// [Mirror.Recover] brings it back.
	StateDisabled
	// StateFollowing means that an asynchronous backend holds a prefix of the log and is
	// receiving the rest. It leaves this state through a fault, a resync that promotes it,
	// or [Mirror.Disable].
	StateFollowing
	// StateStandby means that the backend is an idle spare. It leaves this state through a
	// resync in which it replaces another backend, or through [Mirror.Disable].
	StateStandby
)

var stateNames = [...]string{"failed", "in sync", "suspect", "recovering", "disabled", "following", "standby"}

// String returns the name of the state, as shown in logs and by tools.
func (s State) String() string {
	if s < 0 || int(s) >= len(stateNames) {
		return fmt.Sprintf("State(%d)", int(s))
	}
	return stateNames[s]
}

// MarshalText encodes the state as its name.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// healthEvent is something that happened to a backend.
type healthEvent int

const (
	eventFault           healthEvent = iota // a call failed, or its answer contradicts the others
	eventDropped                            // it left the in-sync set, or its role changed
	eventConfirmed                          // it was found complete under its commit lock, and the record lists it
	eventRecoveryStarted                    // a recovery begins
	eventRecoveryEnded                      // a recovery failed or was canceled
	eventDisabled                           // an operator disabled it
	eventFollows                            // it is asynchronous, and its log is a prefix of the mirror's
	eventStandsBy                           // it is a spare
)

// on returns the state after event, and whether the event applies in state s. It has no side
// effects.
func (s State) on(event healthEvent) (State, bool) {
	switch event {
	case eventFault:
		switch s {
		case StateInSync:
			return StateSuspect, true
		case StateFollowing:
			return StateFailed, true
		}
		// A recovery ends by itself after a fault, and the remaining states are not in sync anyway.
	case eventDropped:
		switch s {
		case StateInSync, StateSuspect, StateFollowing, StateStandby:
			return StateFailed, true
		}
	case eventConfirmed:
		if s != StateDisabled {
			return StateInSync, s != StateInSync
		}
	case eventRecoveryStarted:
		switch s {
		case StateFailed, StateDisabled, StateFollowing, StateStandby:
			return StateRecovering, true
		}
	case eventRecoveryEnded:
		if s == StateRecovering {
			return StateFailed, true
		}
	case eventDisabled:
		return StateDisabled, s != StateDisabled
	case eventFollows:
		if s != StateDisabled && s != StateRecovering {
			return StateFollowing, s != StateFollowing
		}
	case eventStandsBy:
		if s != StateRecovering {
			return StateStandby, s != StateStandby
		}
	}
	return s, false
}

// Condition is the health of a mirror as a whole, in RAID terms.
type Condition int

const (
	// Optimal means that every full backend is in sync.
	Optimal Condition = iota
	// Recovering means that commits continue and a resync is in progress.
	Recovering
	// Degraded means that commits continue with fewer replicas than configured.
	Degraded
	// Failed means that fewer than WriteQuorum backends are in sync, or that commits had to
	// be stopped.
	Failed
)

var conditionNames = [...]string{"optimal", "recovering", "degraded", "failed"}

// String returns the name of the condition, as shown in logs and by tools.
func (c Condition) String() string {
	if c < 0 || int(c) >= len(conditionNames) {
		return fmt.Sprintf("Condition(%d)", int(c))
	}
	return conditionNames[c]
}

// MarshalText encodes the condition as its name.
func (c Condition) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// condition derives the mirror's condition from the states of its full backends.
func condition(states []State, quorum int, stopped bool) Condition {
	var inSync, recovering int
	for _, s := range states {
		switch s {
		case StateInSync:
			inSync++
		case StateRecovering:
			recovering++
		}
	}
	switch {
	case stopped || inSync < quorum:
		return Failed
	case inSync == len(states):
		return Optimal
	case recovering > 0:
		return Recovering
	}
	return Degraded
}

// supervised returns the body of the supervisor goroutine. It exits when the mirror closes or b is
// removed.
func (b *backend) supervised(m *Mirror) func() {
	return func() {
		defer close(b.ended)
		if b.replaces != nil {
			<-b.replaces.ended // all its waits are bounded
			b.replaces = nil
		}
		b.supervise()
		if b.hasLeft() {
			b.close()
			b.forgetFaults()
		}
	}
}

// supervise is the supervisor's loop. Its action depends on the state and role of b:
//
//	suspect   Remove b from the in-sync set. If the mirror cannot do without it, reopen it and
//	          check that it is complete.
//	failed    Reopen and recover it, with backoff, if AutoRecover is on.
//	disabled  Close it.
//	async     Perform one step of replication (async.go).
//	spare     Close it, or have it replace a failed backend (role.go).
//	in sync   Resolve any in-doubt transaction.
func (b *backend) supervise() {
	m := b.m
	attempts, relapses := m.newBackoff(), relapses{b: b, backoff: m.newBackoff()}
	f := &follower{b: b}
	waited := false // the last pause has run out
	for m.ctx.Err() == nil && !b.hasLeft() {
		select {
		case <-b.kick: // this iteration covers the pending wakeup
		default:
		}
		if b.retryNow.Swap(false) {
			attempts.Shorten()
			relapses.cancel()
		}
		snap := b.snapshot()
		if snap.role.Actual != RoleAsync {
			*f = follower{b: b} // the follower state is stale once others write to b
		}
		var err error
		more := false
		var again time.Duration
		switch state := snap.state; {
		case state == StateFailed && snap.role.Actual != RoleSpare && b.retired():
			b.setCause(errWornOut)
			again, err = healthCheckInterval, b.close() // it may be needed again
		case state != StateDisabled && snap.role.Actual == RoleAsync:
			if !snap.parked {
				more, err = f.step()
			}
		case state != StateDisabled && snap.role.Actual == RoleSpare:
			again, err = b.spare()
		case state == StateSuspect:
			err = b.settleSuspect(attempts.Current() > 0)
		case snap.recoversAutomatically():
			if pause := relapses.pause(); pause > 0 {
				b.idle(f, pause, false)
			} else if err = b.recover(m.ctx, RecoverOptions{}, joinMode{}, bySupervisor); err == nil {
				relapses.rejoined()
			} else if !m.closing() {
				m.cfg.Logger.Info("recovery failed", "backend", b.cfg.Name, "err", err)
			}
		case state == StateDisabled:
			err = b.close()
			b.release()
			attempts.Reset()
		case state == StateFailed && !snap.connected():
			err = b.close()
		case state == StateInSync:
			err = m.inDoubt.resolvePending()
		}
		if snap = b.snapshot(); err == nil && snap.role.Actual == RoleFull && (snap.state == StateSuspect || snap.recoversAutomatically()) {
			attempts.Reset()
			continue // the new state needs action too
		}
		switch {
		case err == nil:
			attempts.Reset()
		case waited || attempts.Current() == 0: // wakeups, of which each pack causes several, must not lengthen the pause
			attempts.Next()
		}
		waited = b.idle(f, max(attempts.Current(), again), more && err == nil)
	}
}

// relapses delays the resync of a backend that times out again soon after it has rejoined. It may hang only in
// a call that no resync makes, and every caller would otherwise wait for it. The backend's supervisor owns it.
type relapses struct {
	b       *backend
	backoff backoff.Backoff
	session *session // with which b has rejoined, until its failure is counted
	since   time.Time
	until   time.Time
}

// rejoined records a successful resync.
func (r *relapses) rejoined() {
	r.session, r.since, r.until = r.b.snapshot().session, time.Now(), time.Time{}
}

// cancel lets the next resync start at once.
func (r *relapses) cancel() { r.session, r.until = nil, time.Time{} }

// pause returns how long to wait before asking again, or 0 if the resync of the failed backend may start.
func (r *relapses) pause() time.Duration {
	m := r.b.m
	if s := r.session; s != nil {
		r.session = nil
		if s.timedOut.Load() && time.Since(r.since) < m.cfg.RetryMax {
			r.until = time.Now().Add(r.backoff.Next())
		} else {
			r.backoff.Reset()
		}
	}
	if m.lacksWriteQuorum() {
		return 0
	}
	return min(max(0, time.Until(r.until)), m.cfg.RetryMin) // another backend may fail meanwhile
}

// recoversAutomatically reports whether the backend has failed and needs no operator to recover.
func (s snapshot) recoversAutomatically() bool {
	return s.state == StateFailed && !s.parked && s.backend.m.cfg.AutoRecover == AutoRecoverOn && !s.backend.retired()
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

// idle waits for a wakeup, a request or the end of pause, and reports whether pause has run out. If more is set, it
// only polls for a request.
func (b *backend) idle(f *follower, pause time.Duration, more bool) (ranOut bool) {
	serve := func(r *recoverRequest) {
		err := b.serve(r, f)
		if b.snapshot().role.Actual != RoleAsync {
			*f = follower{b: b} // before the requester can make b asynchronous again
		}
		r.done <- err
	}
	if more {
		select {
		case r := <-b.requests:
			serve(r)
		default:
		}
		return false
	}
	var after <-chan time.Time
	if pause > 0 {
		after = time.After(pause)
	}
	select {
	case <-b.kick:
	case <-after:
		return true
	case r := <-b.requests:
		serve(r)
	case <-b.left:
	case <-b.m.ctx.Done():
	}
	return false
}

// close closes b's storage, if it is open or opening.
func (b *backend) close() error {
	m := b.m
	b.awaitCancelledOpen()
	s := b.detach(false)
	if s == nil {
		return nil
	}
	if err := s.close(); err != nil {
		m.cfg.Logger.Warn("backend was not closed properly", "backend", b.cfg.Name, "err", err)
	}
	return nil
}

// ensureOpen returns the live session of b, and opens or reopens the storage if there is none.
func (b *backend) ensureOpen(ctx context.Context, by initiator) (*session, error) {
	if snap := b.snapshot(); snap.connected() {
		return snap.session, nil
	}
	if err := b.close(); err != nil {
		return nil, err
	}
	return b.connect(b.expecting(ctx), by)
}

// connect opens the storage of b and makes it b's session. A failure becomes b's reason.
func (b *backend) connect(ctx context.Context, by initiator) (*session, error) {
	s, err := b.open(ctx, by)
	if err != nil {
		b.setCause(err)
		return nil, err
	}
	if !b.attach(s, nil) {
		return nil, errors.Join(ErrClosed, s.close())
	}
	return s, nil
}

// settleSuspect either removes a suspect backend from the in-sync set or confirms it. reopen is
// false for the first attempt, so that the others can continue without it at once, and a
// transaction that has voted on it can end.
func (b *backend) settleSuspect(reopen bool) error {
	m := b.m
	if reopen {
		ctx, cancel := b.startTask(m.ctx, func(s backendState) bool { return s.state == StateSuspect })
		if ctx == nil {
			return nil
		}
		defer cancel()
		s, err := b.ensureOpen(ctx, bySupervisor)
		if err != nil {
			return err
		}
		s.vetReopened(ctx)
	}
	if err := m.pipeline.lock(m.ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.snapshot().state != StateSuspect {
		return nil // a commit dropped it meanwhile
	}
	return m.inDoubt.resolve(m.ctx)
}

// Disable takes a backend out of service until [Mirror.Recover] is called for it, even
// across restarts. The mirror makes no further calls to the backend and closes its storage.
// Disable waits for the close for at most [Timeouts.Open], or until ctx is done. Commits
// continue meanwhile. If the backend is known to have the last copy of a blob, or the only intact
// one, Disable raises a [WarningBlobsMissing] for it.
//
// Disable returns an [*InvalidError] for an unknown name, and an [*UnavailableError] if
// fewer than WriteQuorum backends would stay in sync. If commits have stopped because this
// backend contradicts another, one remaining in-sync backend is enough.
func (m *Mirror) Disable(ctx context.Context, name, reason string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: "disable", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	blob, isLastCopy := m.lastCopyOn(ctx, name, nil)
	damaged, isOnlyIntact := m.onlyIntactCopyOn(name)
	if err := m.disable(ctx, b, reason); err != nil {
		return err
	}
	if isLastCopy {
		b.warnOfLastCopy(blob)
	} else if isOnlyIntact {
		b.warnOfIntactCopy(damaged)
	}
	b.awaitClosed(ctx)
	return nil
}

func (m *Mirror) disable(ctx context.Context, b *backend, reason string) error {
	name := b.cfg.Name
	if err := m.pipeline.lock(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if b.hasLeft() {
		return &InvalidError{Op: "disable", Reason: fmt.Sprintf("backend %q was removed", name)}
	}
	stopped := m.inDoubt.stopped.Load()
	if m.inDoubt.needsResolve() && stopped == nil {
		if err := m.inDoubt.resolve(ctx); err != nil {
			return err
		}
	}
	// To settle a contradiction, an operator may go below the write quorum.
	quorum, settles := m.tunables().WriteQuorum, false
	if stopped != nil {
		if _, settles = stopped.Answers[name]; settles {
			quorum = 1
		}
	}
	if b.entry().InSync {
		if err := m.checkRemaining(ctx, []*backend{b}, quorum); err != nil {
			return err
		}
	}
	err := m.ledger.update(ctx, fmt.Sprintf("%s disabled: %s", name, reason), func(next *membership) {
		e := next.Backends.Edit(name)
		e.InSync, e.Disabled = false, true
	})
	if err != nil {
		return err
	}
	b.becomeDisabled(reason, settles)
	return nil
}

// awaitClosed waits until the supervisor has closed the storage of the disabled backend b. If the
// close hangs, b is disabled all the same, and the supervisor logs it.
func (b *backend) awaitClosed(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, b.m.tunables().Timeouts.Open)
	defer cancel()
	released := b.snapshot().released
	if released == nil {
		return
	}
	select {
	case <-released:
	case <-b.ended:
	case <-ctx.Done():
	}
}
