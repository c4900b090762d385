package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/opening"
)

// backend is one member while the mirror runs. Its supervisor goroutine (see
// supervise.go) opens, recovers and closes its storage.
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
	timely  Storage     // storage with a deadline per step, for all reads but client loads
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
		m: m, b: b, storage: storage, timely: deadline.Wrap(storage, m.readTimeout),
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
	m.run(func() { s.lookAfter() })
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
			s.answer(c)
		case <-s.quit:
			s.drain(calls)
			return
		}
	}
}

// answer makes a call. A backend that panics has a bug, and must not end the process, in which
// others are whole.
func (s *session) answer(c job) {
	defer func() {
		if p := recover(); p != nil {
			c.round.fails(c.index, s.b.panicked(p))
		}
	}()
	c.round.answerFor(c.index)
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
			s.answer(c)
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
	ctx, cancel := opening.WithIdleTimeout(parent, m.tuned().Timeouts.Open)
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
	timer := time.NewTimer(s.m.tuned().Timeouts.Open)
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

// faultOfRead is fault for a read, which may have begun when there were more: that the
// last one that is left fails is its caller's. A Remote that is late may be busy. One that
// gave no sign for most of that time hangs, and a commit would wait for it once more.
func (s *session) faultOfRead(reason error) {
	if s.remote != nil && late(reason) && (time.Since(s.remote.Heard()) < s.m.tuned().Timeouts.Read/2 || !s.othersLive()) {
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
