package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// Any call to a backend may hang, so every call has a deadline. Commits, and other calls that must
// be ordered with them, run on the backends' workers (see round). Client loads run in the client's
// goroutine (see read). All other calls go through package deadline, directly or by way of
// session.timely.

// minSilence is how long a backend may stay silent after the others have answered; see silenceOf.
const minSilence = 5 * time.Second

// silenceOf returns the silence tolerated in a call with this timeout. An operator who configures
// a longer timeout than the default knows of disks that stall.
func silenceOf(timeout time.Duration) time.Duration { return max(minSilence, timeout/6) }

// readTimeout returns the current Timeouts.Read.
func (m *Mirror) readTimeout() time.Duration { return m.tunables().Timeouts.Read }

// detached returns the policy for a call that may ignore its context. The call runs in a goroutine
// of the mirror, and is abandoned if it has not returned Timeouts.Read after its cancellation.
func (m *Mirror) detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Start: m.run, Grace: m.readTimeout()}
}

// A round is one call to several backends at the same time, each on its session's
// worker: the mirror's way to wait for backends that may not obey a context.

// result is one backend's answer in a round.
type result[T any] struct {
	session *session
	value   T
	err     error
}

// job is what a worker is given: its part of a round.
type job struct {
	round task
	index int
}

type task interface {
	execute(index int)
	fail(index int, err error) // where execute has panicked
}

// Who took a pending answer first: the first one to give it, or the end of the round.
const (
	pending = iota
	answered
	abandoned
)

// slot is one backend's part of a round. A worker that is late may answer beside whoever did
// not wait for it: what came first counts.
type slot[T any] struct {
	state int
	value T
	err   error
}

type roundOf[T any] struct {
	ctx      deadline.LazyContext
	sessions []*session
	fn       func(context.Context, int, *session) (T, error)
	late     func(T)
	mu       sync.Mutex // guards what is in slots
	slots    []slot[T]
	few      [3]slot[T] // saves an allocation for the usual mirrors
	left     atomic.Int32
	done     chan struct{} // closed when all have answered
	// grace, if it is not 0, is when those are given up that hang, see hangs. need is how
	// many others must have answered.
	grace  time.Duration
	need   int
	waited time.Duration // the deadline that has passed, if one has
	// progress, if it is not nil, moves the deadline.
	progress *deadline.Progress
	hung     bool // the others did not wait any longer
}

// round calls fn for each session at the same time and waits for all answers, for
// the timeout, or for the end of ctx. An answer that comes too late is given to
// late, if that is not nil, on the worker.
func round[T any](ctx context.Context, m *Mirror, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) []result[T] {
	return newRound(ctx, sessions, timeout, fn, late).run(ctx, m, op)
}

// commitRound is round for a step of a commit. It may take the longer the larger t is. A
// backend that gives no sign for a few seconds is out if enough others have answered.
func commitRound[T any](ctx context.Context, t *mirrorTxn, op string, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) []result[T] {
	work := t.work()
	r := newRound(ctx, sessions, timeout+work, fn, late)
	r.grace, r.need = t.grace(timeout, work), t.m.tunables().WriteQuorum
	return r.run(ctx, t.m, op)
}

// onWorker makes one call to s on its worker, so that a backend that hangs, even
// one that does not obey its context, costs a deadline and no more. As long as it makes
// progress it may go on. A failure is a fault of s, unless the caller gave up.
func onWorker[T any](ctx context.Context, m *Mirror, op string, s *session, fn func(context.Context) (T, error)) (T, error) {
	timeout := m.tunables().Timeouts.Vote
	inside, p := deadline.WithProgress(ctx, timeout)
	one := newRound(inside, []*session{s}, 0, func(ctx context.Context, _ int, _ *session) (T, error) { return fn(ctx) }, nil)
	one.progress = p
	one.send(0, s.calls)
	one.wait(ctx, m, timeout)
	r := one.results(op)[0]
	if r.err != nil && ctx.Err() == nil && Classify(r.err) == ClassFailure && !isA[*iterationError](r.err) {
		s.fault(r.err)
	}
	return r.value, r.err
}

// run gives the calls to the workers, and waits.
func (r *roundOf[T]) run(ctx context.Context, m *Mirror, op string) []result[T] {
	for i, s := range r.sessions {
		r.send(i, s.calls)
	}
	r.wait(ctx, m, r.ctx.Timeout)
	return r.results(op)
}

// newRound is a round of which each call is yet to be sent to a worker, or answered.
func newRound[T any](ctx context.Context, sessions []*session, timeout time.Duration,
	fn func(context.Context, int, *session) (T, error), late func(T)) *roundOf[T] {
	r := &roundOf[T]{sessions: sessions, fn: fn, late: late, done: make(chan struct{})}
	r.ctx.Context, r.ctx.Timeout = ctx, timeout
	r.slots = r.few[:0]
	if len(sessions) > len(r.few) {
		r.slots = make([]slot[T], 0, len(sessions))
	}
	r.slots = r.slots[:len(sessions)]
	r.left.Store(int32(len(sessions)))
	return r
}

// send gives one backend's call to a worker of its session.
func (r *roundOf[T]) send(i int, worker chan job) { r.sendAs(r, i, worker) }

// sendAs is send for another call, which leads to the answer.
func (r *roundOf[T]) sendAs(call task, i int, worker chan job) {
	var none T
	s := r.sessions[i]
	select {
	case <-s.quit:
		r.answer(i, none, ErrClosed)
		return
	default:
	}
	select {
	case worker <- job{call, i}:
	default: // others may have given up soon and left their calls: it hangs if that lasts
		now := time.Now()
		if s.stalled.CompareAndSwap(nil, &now); now.Sub(*cmp.Or(s.stalled.Load(), &now)) >= limits.Silence {
			r.answer(i, none, fmt.Errorf("%d calls are waiting: %w", cap(worker), context.DeadlineExceeded))
		}
	}
}

// execute makes one backend's call, on its worker.
func (r *roundOf[T]) execute(i int) {
	value, err := r.fn(&r.ctx, i, r.sessions[i])
	if !r.answer(i, value, err) && err == nil && r.late != nil {
		r.late(value)
	}
}

// fail implements answerer.
func (r *roundOf[T]) fail(i int, err error) {
	var none T
	r.answer(i, none, err)
}

// answer records an answer, unless the round is over.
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
	}
	return true
}

// wait ends when all have answered, or at the timeout. It has a timer of its own,
// used again and again, so that the round's context need not become real.
func (r *roundOf[T]) wait(ctx context.Context, m *Mirror, timeout time.Duration) {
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
		case <-ctx.Done():
			waits = false
		case <-timer.C:
			r.waited += next
			if r.progress != nil {
				r.waited = timeout - r.progress.Remaining(timer.Paused())
			}
			r.hung = r.waited < timeout && r.hangs()
			if waits = r.waited < timeout && !r.hung; waits {
				next = min(pollInterval, timeout-r.waited)
				timer.Reset(next)
			} else {
				r.ctx.Expire()
			}
		}
	}
	timer.Stop()
	m.timers.Put(timer)
}

// pollInterval is how often a round looks, after its grace, whether somebody hangs.
const pollInterval = time.Second

// hangs tells whether all that have not answered are to be given up: enough others have,
// and nothing explains the silence. What others do at a Remote may, and a pack; whether a
// Remote lives finds out who looks after it.
func (r *roundOf[T]) hangs() bool {
	answers := 0
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.slots {
		s := r.sessions[i]
		if r.slots[i].state == answered {
			if err := r.slots[i].err; err == nil || Classify(err) == ClassAnswer {
				answers++
			}
		} else if !s.dead.Load() && (s.remote != nil || s.packs.Load()) {
			return false
		}
	}
	return answers >= max(r.need, 1)
}

// results ends the round.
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
			(errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) && !isA[*LateError](err) {
			results[i].err = &LateError{After: r.waited, Hint: hintFor(op, r.hung)}
		}
		if err := results[i].err; err != nil {
			results[i].err = &BackendError{Backend: r.sessions[i].b.cfg.Name, Op: op, Err: err}
		}
	}
	r.ctx.Release()
	return results
}

// hintFor says what can be done about a late answer.
func hintFor(op string, others bool) string {
	switch {
	case others:
		return "the other backends have answered"
	case op == "vote":
		return "the limit is vote-timeout, extended for large transactions"
	case op == "finish", op == "abort":
		return "the limit is finish-timeout, extended for large transactions"
	}
	return ""
}
