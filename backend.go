package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/opening"
)

// backend is one member while the mirror runs. Its supervisor goroutine (see
// backend.go) opens, recovers and closes its storage.
type backend struct {
	m   *Mirror
	cfg Backend

	kick     chan struct{}        // wakes the supervisor; one slot, so that kicks coalesce
	requests chan *recoverRequest // what Recover asks for, one at a time
	left     chan struct{}        // closed, with Mirror.mu held, when it is no member any more
	ended    chan struct{}        // closed when the supervisor has ended
	replaces *backend             // whose storage must be closed before this one is opened; may be nil

	loads, loadErrors, commits, faults, repairs, latency atomic.Int64 // latency in ns
	retryNow                                             atomic.Bool  // set by Mirror.Retry: the supervisor resets its backoff
	storages                                             atomic.Int32 // that are open, are being opened, or could not be closed yet

	backendState // guarded by Mirror.mu; accessed only in backend_state.go
}

// hasLeft tells whether a Change took b out.
func (b *backend) hasLeft() bool {
	select {
	case <-b.left:
		return true
	default:
		return false
	}
}

// session is one opened storage of a backend. A session that had a fault is dead:
// nothing is asked of it any more, it is closed and another one opened, so that a
// late answer of an old call cannot be taken for one to a new call.
type session struct {
	m       *Mirror
	b       *backend
	storage Storage
	timed   Storage     // storage with a deadline per step, for all reads but client loads
	starter LoadStarter // the storage, if it is one; else nil
	remote  Remote      // likewise
	blobs   BlobPlace   // where the storage had its blobs when it was opened
	started startedLoads
	calls   chan job // what the worker goroutine makes, one after the other
	waits   chan job // what the other one waits for: finishes that were started
	quit    chan struct{}
	stalled atomic.Pointer[time.Time] // since when a worker has too much to do and takes nothing more; nil: it does
	idle    chan struct{}             // closed when the worker has ended
	waited  chan struct{}             // closed when the other one has
	dead    atomic.Bool
	packs   atomic.Bool // a call of its Pack has not returned
	cancel  func()      // ends the subscription, if any

	releases *semaphore.Weighted // each blob that is being released has one, see awaitReleases
}

// callBuffer is how many calls may wait for a session's worker. Commits are serial, but callers that gave up
// leave theirs while a disk stalls, and what is not sent is never made.
const callBuffer = 1024

// waitBuffer is how many finishes may be waited for: those in flight, and as many that
// were given up.
const waitBuffer = 2 * limits.PipelineDepth

func (b *backend) newSession(storage Storage) *session {
	m := b.m
	s := &session{
		m: m, b: b, storage: storage, timed: deadline.Wrap(storage, m.readTimeout),
		calls:  make(chan job, callBuffer),
		waits:  make(chan job, waitBuffer),
		quit:   make(chan struct{}),
		idle:   make(chan struct{}),
		waited: make(chan struct{}),
	}
	s.blobs = placeOf(storage)
	s.releases = semaphore.NewWeighted(allReleases)
	s.starter, _ = Can[LoadStarter](storage)
	s.remote, _ = Can[Remote](storage)
	if !m.run(func() { s.work(s.calls, s.idle) }) { // the mirror has closed; so will this session
		close(s.idle)
	}
	if !m.run(func() { s.work(s.waits, s.waited) }) {
		close(s.waited)
	}
	m.run(func() { s.healthCheckLoop() })
	return s
}

// work is a worker: it makes the calls, until the session is closed.
func (s *session) work(calls chan job, ended chan struct{}) {
	defer close(ended)
	for {
		select {
		case c := <-calls:
			if s.stalled.Load() != nil {
				s.stalled.Store(nil)
			}
			s.execute(c)
		case <-s.quit:
			s.drain(calls)
			return
		}
	}
}

// execute makes a call. A backend that panics has a bug, and must not end the process, in which
// others are whole.
func (s *session) execute(c job) {
	defer func() {
		if p := recover(); p != nil {
			c.round.fail(c.index, s.b.panicked(p))
		}
	}()
	c.round.execute(c.index)
}

// panicked is the error of a call that has.
func (b *backend) panicked(p any) error {
	b.m.cfg.Logger.Error("bug: a backend panicked", "backend", b.cfg.Name, "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
	return fmt.Errorf("backend panicked: %v", p)
}

// drain answers what waits for a worker that ends: the storage is closed.
func (s *session) drain(calls chan job) {
	for {
		select {
		case c := <-calls:
			s.execute(c)
		default:
			return
		}
	}
}

// maxStorages bounds how many storages b has because they hang as they are opened or closed: each may keep
// a thread, and a disk may hang for weeks.
const maxStorages = 8

// open opens b's storage, bounded by Timeouts.Open since the last StillOpening even if the
// opener does not obey its context; what such an opener returns later is closed.
func (b *backend) open(parent context.Context) (*session, error) {
	m := b.m
	if n := b.storages.Load(); n >= maxStorages {
		return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: fmt.Errorf("%d earlier attempts are still hanging: %w", n, context.DeadlineExceeded)}
	}
	ctx, cancel := opening.WithIdleTimeout(parent, m.tunables().Timeouts.Open)
	defer cancel()
	type opened struct {
		storage Storage
		err     error
	}
	done := make(chan opened)
	b.storages.Add(1)
	m.run(func() {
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
			return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: o.err}
		}
		s := b.newSession(o.storage)
		s.cancel = func() {}
		if n, err := Can[Notifier](o.storage); err == nil {
			s.cancel = n.Subscribe(func(inv Invalidation) { s.foreign(inv) })
		}
		return s, nil
	case <-ctx.Done():
		return nil, &BackendError{Backend: b.cfg.Name, Op: "open", Err: ctx.Err()}
	}
}

// openStorage calls the opener, which may have bugs, too.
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

// canMirror refuses a server that could never vote, as all members get the same tids.
func (m *Mirror) canMirror(ctx context.Context, s Storage) error {
	if _, err := Can[Remote](s); err != nil {
		return nil
	}
	txn, err := s.Begin(ctx, Meta{TID: TIDFromTime(m.now())}) // nothing is sent, no lock is taken
	if err == nil {
		return txn.Abort(ctx)
	}
	if !errors.Is(err, errors.ErrUnsupported) {
		return nil // it says so again when it matters
	}
	return fmt.Errorf("storage cannot be a mirror backend because it cannot store transactions with given tids (a file storage can; "+
		"a mapping or demo storage behind a ZEO server cannot): %w", err)
}

// close closes the session's storage, bounded by Timeouts.Open: a storage that
// hangs is left to its goroutine.
func (s *session) close() error {
	s.dead.Store(true)
	done := make(chan error, 1)
	end := func() {
		s.cancel()
		err := s.storage.Close() // first: it ends calls under way
		s.started.end()
		close(s.quit)
		<-s.idle
		<-s.waited
		s.b.storages.Add(-1)
		done <- err
	}
	if !s.m.run(end) {
		end()
	}
	timer := time.NewTimer(s.m.tunables().Timeouts.Open)
	defer timer.Stop()
	select {
	case err := <-done:
		if err != nil && !errors.Is(err, ErrClosed) {
			return &BackendError{Backend: s.b.cfg.Name, Op: "close", Err: err}
		}
		return nil
	case <-timer.C:
		return &BackendError{Backend: s.b.cfg.Name, Op: "close", Err: context.DeadlineExceeded}
	}
}

// faultOnRead is fault for a read, which may have begun when there were more: that the
// last one that is left fails is its caller's. A Remote that is late may be busy. One that
// gave no sign for most of that time hangs, and a commit would wait for it once more.
func (s *session) faultOnRead(reason error) {
	if s.remote != nil && isTimeout(reason) && (time.Since(s.remote.Heard()) < s.m.tunables().Timeouts.Read/2 || !s.othersLive()) {
		return
	}
	s.faultUnlessLast(reason)
}

// wakeAll has all supervisors look.
func (m *Mirror) wakeAll() {
	for _, snap := range m.snapshots() {
		snap.backend.wake()
	}
}

// wake makes the supervisor look at b's state.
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
	eventDropped                            // the record does not name it any more, or its role ends
	eventConfirmed                          // under its commit lock it was found complete, and the record names it
	eventRecoveryStarted                    // a recovery begins
	eventRecoveryEnded                      // a recovery failed or was cancelled
	eventDisabled                           // an operator took it out of the record
	eventFollows                            // it is asynchronous, and its log is a beginning of the others'
	eventStandsBy                           // it is a spare
)

// on returns the state after event, and whether the event means anything in s.
// It is pure: the mirror carries out what follows from it.
func (s State) on(event healthEvent) (State, bool) {
	switch event {
	case eventFault:
		switch s {
		case StateInSync:
			return StateSuspect, true
		case StateFollowing:
			return StateFailed, true
		}
		// A recovery that meets a fault ends by itself; the others are out already.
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

// condition counts the states of the full backends against the quorum.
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
//	async       one step of following, see async.go
//	spare       close it, or put it in the place of one that failed, see role.go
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
			if err = b.recover(m.ctx, RecoverOptions{}, joinMode{}); err != nil && !m.closing() {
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
	return m.inDoubt.resolve(m.ctx)
}

// foreign is told of transactions that others made at a backend. It must not wait.
func (s *session) foreign(inv Invalidation) {
	if inv.TID <= s.m.view.Load().last || s.dead.Load() || s.b.snapshot().role.Actual != RoleFull {
		return
	}
	s.m.inDoubt.foreign.Store(true)
	s.b.wake()
}

// Signs of life. A member that is lost while nobody commits or reads would count as a
// copy until somebody needs it, and one that comes back empty would not be noticed at
// all. So each session has a goroutine that looks at it every few seconds:
//
//	Check      if the storage is a Checker: is it still what was opened?
//	LastTID    is its last transaction the mirror's? A commit tells that as well
//
// It holds no lock, and no worker: a member that is busy answers late, and is not
// disturbed. Who fails is dropped as by any other fault, with two exceptions. A slow answer
// drops nobody if the others give no sign either: a slow copy is better than none. And the
// last copy, unless it is Remote, is kept open: a file that was removed lives as long as it is
// open, and what is at its path now is another one. That is told, and looked at again.

const (
	// healthCheckInterval is how often a member is looked at.
	healthCheckInterval = 2 * time.Second
	// healthCheckTimeout is how long a Check may take, which promises to take less. It is longer where
	// commits wait longer, or a disk that stalls would be out for the check instead.
	healthCheckTimeout = 10 * time.Second
)

// healthCheckLoop is the goroutine of a session that looks for signs of life.
func (s *session) healthCheckLoop() {
	ticker := time.NewTicker(healthCheckInterval)
	defer ticker.Stop()
	commits := s.b.commits.Load()
	for !s.dead.Load() {
		select {
		case <-ticker.C:
		case <-s.quit:
			return
		case <-s.m.ctx.Done():
			return
		}
		if !s.serves() {
			continue
		}
		before := commits
		commits = s.b.commits.Load()
		err := s.checkStorage()
		if err == nil && commits == before {
			err = s.checkEnd()
		}
		s.handleProbe(err)
	}
}

// serves tells whether s is that of a member in sync.
func (s *session) serves() bool { return slices.Contains(s.m.view.Load().sessions, s) }

// probe makes a health check call to s, which may ignore its context. Unless patient is set, a
// timeout is reported to found at once, but nothing more is asked until the call has returned.
func probe[T any](s *session, op string, timeout time.Duration, patient bool, fn func(context.Context) (T, error)) (T, error) {
	wrap := func(err error) error {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("no heartbeat for %v: %w", timeout, err)
		}
		return &BackendError{Backend: s.b.cfg.Name, Op: op, Err: err}
	}
	return deadline.Call(s.m.ctx, deadline.Policy{Timeout: timeout}, func(ctx context.Context) (T, error) {
		reported := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(reported)
			if !patient {
				s.handleProbe(wrap(ctx.Err()))
			}
		})
		value, err := fn(ctx)
		if !stop() {
			<-reported
			err = ctx.Err()
		}
		if err != nil {
			err = wrap(err)
		}
		return value, err
	})
}

// checkStorage asks s whether it still is what was opened, if it can tell.
func (s *session) checkStorage() error {
	c, err := Can[Checker](s.storage)
	if err != nil {
		return nil
	}
	timeouts := s.m.tunables().Timeouts
	within := max(healthCheckTimeout, silenceOf(max(timeouts.Vote, timeouts.Finish)))
	_, err = probe(s, "check", within, false, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.Check(ctx) })
	return err
}

// checkEnd compares the last transaction of s with the mirror's.
func (s *session) checkEnd() error {
	m := s.m
	seen := m.view.Load().last
	patient := Supports(s.storage, reflect.TypeFor[Checker]()) // it has just said that it lives
	last, err := probe(s, "last tid", m.tunables().Timeouts.Read, patient, s.storage.LastTID)
	switch {
	case patient && isTimeout(err):
		return nil
	case err != nil || s.dead.Load() || m.closing():
		return err
	case last < seen:
		return &BackendError{Backend: s.b.cfg.Name, Op: "last tid",
			Err: fmt.Errorf("log ends at %v, before the last acknowledged transaction %v: the backend lost transactions or holds a different database", last, seen)}
	case len(m.pipeline.slot) > 0 || m.pipeline.newest() != nil || m.inDoubt.pending.Load():
		return nil // one of ours may be under way
	case last > m.view.Load().last: // read last: now it has all that were under way when s answered
		m.inDoubt.foreign.Store(true)
		s.b.wake()
	}
	return nil
}

// handleProbe does what follows from a look at s.
func (s *session) handleProbe(err error) {
	m := s.m
	if m.closing() || err != nil && (Classify(err) != ClassFailure || errors.Is(err, ErrClosed)) {
		return
	}
	busy := isTimeout(err) && !s.othersLive()
	s.applyProbe(err, busy, s.remote == nil || isTimeout(err))
}

// othersLive tells whether another member in sync gives signs of life. If none does, that a call
// is late is the load of this machine, or the network.
func (s *session) othersLive() bool {
	return slices.ContainsFunc(s.m.view.Load().sessions, func(o *session) bool {
		return o != s && (o.remote == nil || time.Since(o.remote.Heard()) < limits.Silence)
	})
}

// isTimeout tells whether err says that something took too long, and no more.
func isTimeout(err error) bool {
	timeout, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return ok && timeout.Timeout()
}

// Disable takes a backend out of service until [Mirror.Recover] is called for it, even
// across restarts. The mirror makes no further calls to the backend and closes its storage.
// Disable waits for the close for at most [Timeouts.Open], or until ctx is done. Commits
// continue meanwhile.
//
// Disable returns an [*InvalidError] for an unknown name, and an [*UnavailableError] if
// fewer than WriteQuorum backends would stay in sync. If commits have stopped because this
// backend contradicts another, one remaining in-sync backend is enough.
func (m *Mirror) Disable(ctx context.Context, name, reason string) error {
	b := m.backendNamed(name)
	if b == nil {
		return &InvalidError{Op: "disable", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	if err := m.disable(ctx, b, reason); err != nil {
		return err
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
	if m.inDoubt.unresolved != nil && stopped == nil {
		if err := m.inDoubt.resolve(ctx); err != nil {
			return err
		}
	}
	next := m.ledger.current().next(m.now(), fmt.Sprintf("%s disabled: %s", name, reason))
	next.InSync = withoutNames(next.InSync, name)
	if !slices.Contains(next.Disabled, name) {
		next.Disabled = append(next.Disabled, name)
	}
	// An operator who settles a contradiction chooses between copies.
	quorum, settles := m.tunables().WriteQuorum, false
	if stopped != nil {
		if _, settles = stopped.Answers[name]; settles {
			quorum = 1
		}
	}
	if slices.Contains(m.ledger.current().InSync, name) {
		if err := m.checkRemaining(ctx, []*backend{b}, quorum); err != nil {
			return err
		}
	}
	if err := m.ledger.set(context.WithoutCancel(ctx), next); err != nil {
		return err
	}
	b.becomeDisabled(reason, settles)
	return nil
}

// awaitClosed waits until the supervisor of b, which was disabled, has closed its storage. One that
// hangs is disabled all the same, and the supervisor tells of it.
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
