package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
)

// Any call to a backend may hang, so every call has a timeout, which its progress restarts (rule N1).
// Commits, and other calls that must be ordered with them, run in rounds. A round makes one call on
// several backends concurrently, each on its session's worker, so the mirror can stop waiting for a
// backend that ignores its context. Client loads run in the client's goroutine (see read). All other
// calls go through package deadline, directly or by way of session.timed.

// silenceOf returns the silence tolerated in a call with this timeout. It grows with the timeout,
// because a long timeout indicates disks that are known to stall.
func silenceOf(timeout time.Duration) time.Duration { return max(limits.Silence, timeout/6) }

// readTimeout returns the current Timeouts.Read.
func (m *Mirror) readTimeout() time.Duration { return m.tunables().Timeouts.Read }

// detached returns the policy for a call that may ignore its context. The call runs in a goroutine
// of the mirror, and is abandoned if it has not returned Timeouts.Read after its cancellation.
func (m *Mirror) detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Start: m.run, Grace: m.readTimeout()}
}

// detached is like Mirror.detached for a call to s, which is also canceled when s is faulted. A pack
// may take a day, but must not wait that long for a disk that hangs.
func (s *session) detached(timeout time.Duration) deadline.Policy {
	p := s.m.detached(timeout)
	p.Abort = s.faulted
	return p
}

// result is one backend's answer in a round.
type result[T any] struct {
	session *session
	value   T
	err     error
}

// job is one worker's part of a round.
type job struct {
	round task
	index int
	call  *silence.Tracker
}

// task is the work that a job refers to. A worker calls execute with the job's index.
type task interface {
	execute(index int)
	fail(index int, err error) // called if execute has panicked
}

// The states of a slot. It leaves pending once: by an answer, or by the end of the round.
const (
	pending = iota
	answered
	abandoned
)

// slot holds one backend's answer. A late answer may race with the end of the round, and the first
// to arrive wins.
type slot[T any] struct {
	ctx   silence.Tracker // the context of the call
	state int
	value T
	err   error
}

// roundOf is the state of one round.
type roundOf[T any] struct {
	ctx      deadline.LazyContext // the parent of the calls' contexts; wait expires it
	timeout  time.Duration
	sessions []*session
	fn       func(context.Context, int, *session) (T, error)
	late     func(T)
	mu       sync.Mutex // guards the elements of slots
	slots    []slot[T]
	few      [3]slot[T] // avoids an allocation for up to three backends
	left     atomic.Int32
	done     chan struct{} // closed when all have answered
	// grace, if not 0, is the time after which silent backends are abandoned, provided that at
	// least need others have answered. See hangs.
	grace  time.Duration
	need   int
	others int           // backends outside the round that count as having answered
	waited time.Duration // the shortest silence of an unanswered call, as of the last timer tick
	hung   bool          // the round ended early because of grace
	// behind, if not nil, is the last transaction in flight whose calls are queued before this round's.
	// The timeout starts when it has completed (rule L8).
	behind *flight
	// spoolFailed, if not nil, ends the round when a call cannot read the transaction. The vote then
	// fails without blaming a backend, so the other answers do not matter. It has capacity 1.
	spoolFailed chan struct{}
}

// round calls fn concurrently for each session, and waits until all have answered or been
// silent for timeout, or ctx is done. If late is not nil, the worker passes it a successful result that
// arrives after the round has ended.
func round[T any](ctx context.Context, m *Mirror, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) []result[T] {
	return newRound(ctx, sessions, timeout, fn, late).run(ctx, m, op)
}

// commitRound is a round for one step of a commit. The timeout grows with the size of t. A backend
// that stays silent for a few seconds is abandoned if a write quorum has answered.
func commitRound[T any](ctx context.Context, t *mirrorTxn, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) []result[T] {
	work := t.work()
	r := newRound(ctx, sessions, timeout+work, fn, late)
	r.grace, r.need = t.grace(timeout, work), t.m.tunables().WriteQuorum
	if op == "vote" && (t.log.file != nil || t.log.blobs) {
		r.spoolFailed = make(chan struct{}, 1)
	}
	return r.run(ctx, t.m, op)
}

// onWorker makes one call on the worker of s, so that a hung backend costs only a timeout even if
// it ignores its context. A failure is a fault of s, unless ctx is done.
func onWorker[T any](ctx context.Context, m *Mirror, op string, s *session, fn func(context.Context) (T, error)) (T, error) {
	r := round(ctx, m, op, []*session{s}, m.tunables().Timeouts.Vote, func(ctx context.Context, _ int, _ *session) (T, error) { return fn(ctx) }, nil)[0]
	if r.err != nil && ctx.Err() == nil && Classify(r.err) == ClassFailure && !errtype.Is[*iterationError](r.err) {
		s.fault(r.err)
	}
	return r.value, r.err
}

// run sends the calls to the workers and waits for the results.
func (r *roundOf[T]) run(ctx context.Context, m *Mirror, op string) []result[T] {
	r.behind = m.pipeline.newest()
	for i, s := range r.sessions {
		r.send(i, s.calls)
	}
	r.wait(ctx, m, r.timeout)
	return r.results(op)
}

// newRound returns a round whose calls have not been sent yet.
func newRound[T any](ctx context.Context, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) *roundOf[T] {
	r := &roundOf[T]{sessions: sessions, fn: fn, late: late, done: make(chan struct{})}
	r.ctx.Context, r.timeout = ctx, timeout
	r.slots = r.few[:0]
	if len(sessions) > len(r.few) {
		r.slots = make([]slot[T], 0, len(sessions))
	}
	r.slots = r.slots[:len(sessions)]
	for i, s := range sessions {
		r.slots[i].ctx.Init(&r.ctx, s.progress)
	}
	r.left.Store(int32(len(sessions)))
	return r
}

// context returns the context of call i.
func (r *roundOf[T]) context(i int) *silence.Tracker { return &r.slots[i].ctx }

// send queues call i on worker.
func (r *roundOf[T]) send(i int, worker chan job) { r.sendAs(r, i, worker) }

// sendAs is like send, but queues another task, which must eventually answer for i.
func (r *roundOf[T]) sendAs(call task, i int, worker chan job) {
	var none T
	s := r.sessions[i]
	select {
	case <-s.quit:
		r.answer(i, none, ErrClosed)
		return
	default:
	}
	if worker == s.calls {
		r.context(i).Enqueue()
	}
	select {
	case worker <- job{call, i, r.context(i)}:
	default: // the queue may be full of canceled calls; if it stays full, the backend hangs
		now := time.Now()
		if s.stalled.CompareAndSwap(nil, &now); now.Sub(*cmp.Or(s.stalled.Load(), &now)) >= limits.Silence {
			r.answer(i, none, fmt.Errorf("%d calls are waiting: %w", cap(worker), context.DeadlineExceeded))
		}
	}
}

// execute makes call i, on the session's worker.
func (r *roundOf[T]) execute(i int) {
	value, err := r.fn(r.context(i), i, r.sessions[i])
	if !r.answer(i, value, err) && err == nil && r.late != nil {
		r.late(value)
	}
}

// fail implements task.
func (r *roundOf[T]) fail(i int, err error) {
	var none T
	r.answer(i, none, err)
}

// answer records the answer to call i. It returns false if the call was already answered or
// abandoned.
func (r *roundOf[T]) answer(i int, value T, err error) bool {
	r.mu.Lock()
	s := &r.slots[i]
	first := s.state == pending
	if first {
		s.state, s.value, s.err = answered, value, err
	}
	r.mu.Unlock()
	if !first {
		return false
	}
	if r.left.Add(-1) == 0 {
		close(r.done)
	} else if r.spoolFailed != nil && readers.IsLocal(err) {
		select {
		case r.spoolFailed <- struct{}{}:
		default:
		}
	}
	return true
}

// wait blocks until all calls are answered or have been silent for timeout, or ctx is done. It uses
// a pooled timer, so that the round's context need not allocate one.
func (r *roundOf[T]) wait(ctx context.Context, m *Mirror, timeout time.Duration) {
	if r.behind != nil {
		r.waitBehind(ctx)
	}
	if r.left.Load() == 0 {
		return
	}
	next := timeout
	if r.grace != 0 {
		next = min(r.grace, timeout)
	}
	timer, ok := m.timers.Get().(*pausetimer.Timer)
	if ok {
		timer.Reset(next)
	} else {
		timer = pausetimer.NewTimer(next)
	}
	for waits := true; waits; {
		select {
		case <-r.done:
			waits = false
		case <-r.spoolFailed:
			waits = false
		case <-ctx.Done():
			waits = false
		case <-timer.C:
			r.waited = r.silence(next)
			r.hung = r.grace != 0 && r.waited < timeout && r.hangs()
			if waits = r.waited < timeout && !r.hung; waits {
				next = min(pollInterval, timeout-r.waited)
				if r.grace != 0 && r.waited < r.grace {
					next = min(next, r.grace-r.waited)
				}
				timer.Reset(next)
			} else {
				r.ctx.Expire()
			}
		}
	}
	timer.Stop()
	m.timers.Put(timer)
}

// silence returns the shortest time for which an unanswered call has made no progress. elapsed is the
// time waited since it was last called.
func (r *roundOf[T]) silence(elapsed time.Duration) time.Duration {
	shortest := r.waited + elapsed
	for i := range r.slots {
		if r.isPending(i) {
			shortest = min(shortest, r.context(i).Silence(elapsed))
		}
	}
	return shortest
}

// waitBehind waits until r.behind has completed, unless the round ends earlier. It then fails the
// calls to backends that failed for that transaction, so that a hung backend costs only one timeout.
func (r *roundOf[T]) waitBehind(ctx context.Context) {
	f := r.behind
	r.behind = nil // otherwise flights would keep all their predecessors in memory
	select {
	case <-r.done:
	case <-ctx.Done():
	case <-f.done:
		for j, err := range f.errs {
			if i := slices.Index(r.sessions, f.sessions[j]); err != nil && i >= 0 {
				r.fail(i, withoutBackend(err))
			}
		}
	}
}

// isPending reports whether call i has been neither answered nor abandoned.
func (r *roundOf[T]) isPending(i int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.slots[i].state == pending
}

// pollInterval is how often a round checks for hung backends after its grace period.
const pollInterval = time.Second

// hangs reports whether the unanswered calls should be abandoned: enough backends have answered,
// and nothing explains the silence.
func (r *roundOf[T]) hangs() bool {
	answers := r.others
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.slots {
		s := r.sessions[i]
		if r.slots[i].state == answered {
			if err := r.slots[i].err; err == nil || Classify(err) == ClassAnswer {
				answers++
			}
		} else if !s.dead.Load() && (r.waited < r.grace || s.mayBeBusy(r.waited-r.grace)) {
			return false
		}
	}
	return answers >= max(r.need, 1)
}

// mayBeBusy reports whether other work can explain that s has been silent for overdue beyond the grace
// period: a pack, a wait for a temporary file (rule D4), the other clients of a ZEO server, or blobs
// that share the connection to a host. The health check detects a ZEO server that is dead.
func (s *session) mayBeBusy(overdue time.Duration) bool {
	switch {
	case s.packs.Load(), s.spoolReads.Load() > 0:
		return true
	case s.remote == nil:
		return false
	}
	exported, ok := s.storage.(exportedDisk)
	return !ok || !exported.IsDisk() || overdue < deadline.Allowance(0, s.m.stagingBytes.Load())
}

// exportedDisk is a backend on another host of a cluster.
type exportedDisk interface {
	// IsDisk reports whether that host holds the data itself, so that the mirror is its only writer.
	IsDisk() bool
	// AwaitDisk returns when that host has read from its disk.
	AwaitDisk(ctx context.Context) error
}

// results ends the round and returns its answers.
func (r *roundOf[T]) results(op string) []result[T] {
	results := make([]result[T], len(r.slots))
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.slots {
		s := &r.slots[i]
		results[i].session = r.sessions[i]
		if s.state == pending {
			s.state = abandoned
			results[i].err = cmp.Or(r.ctx.Context.Err(), context.DeadlineExceeded)
		} else {
			results[i].value, results[i].err = s.value, s.err
		}
		if err := results[i].err; r.waited != 0 && r.ctx.Context.Err() == nil &&
			(errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) && !errtype.Is[*LateError](err) && !readers.IsLocal(err) {
			results[i].err = &LateError{After: r.waited, Hint: hintFor(op, r.hung)}
		}
		if err := results[i].err; err != nil {
			results[i].err = &BackendError{Backend: r.sessions[i].b.cfg.Name, Op: op, Err: err}
			r.ctx.Expire() // the call may still be queued
		}
	}
	r.ctx.Release()
	return results
}

// hintFor returns the hint for a LateError. others is set if the other backends have answered.
func hintFor(op string, others bool) string {
	switch {
	case others && op == "lock":
		return "enough other backends are open"
	case others:
		return "the other backends have answered"
	case op == "vote":
		return "the limit is vote-timeout, extended for large transactions"
	case op == "finish", op == "abort":
		return "the limit is finish-timeout, extended for large transactions"
	}
	return ""
}
