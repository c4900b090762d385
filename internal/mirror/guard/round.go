package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/storage"
)

// Member is a backend that takes part in a round.
type Member interface{ Replica() *Replica }

// Result is one backend's answer in a round.
type Result[M Member, T any] struct {
	Member M
	Value  T
	Err    error // nil or a *storage.BackendError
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

// Round makes one call on several backends concurrently, each on its worker. Commits, and the calls that must be
// ordered with them, run in rounds. The caller sends the calls, waits, and then takes the results.
type Round[M Member, T any] struct {
	// Grace, if not 0, is the time after which silent backends are abandoned, provided that at
	// least Need others have answered. Others is the number outside the round that count as having answered.
	Grace        time.Duration
	Need, Others int

	ctx     deadline.LazyContext // the parent of the calls' contexts; Wait expires it
	members []M
	fn      func(context.Context, int, Direct) (T, error)
	late    func(T, Direct)
	mu      sync.Mutex // guards the elements of slots
	slots   []slot[T]
	few     [3]slot[T] // avoids an allocation for up to three backends
	left    atomic.Int32
	done    chan struct{} // closed when all have answered
	waited  time.Duration // the shortest silence of an unanswered call, as of the last timer tick
	hung    bool          // the round ended early because of Grace

	spoolFailed chan struct{} // see EndIfSpoolFails; it has capacity 1
}

// NewRound returns a round whose calls have not been sent yet. fn gets the index of a member. If late is not nil,
// the worker passes it a successful result that arrives after the round has ended.
func NewRound[M Member, T any](ctx context.Context, members []M, fn func(context.Context, int, Direct) (T, error), late func(T, Direct)) *Round[M, T] {
	r := &Round[M, T]{members: members, fn: fn, late: late, done: make(chan struct{})}
	r.ctx.Context = ctx
	r.slots = r.few[:0]
	if len(members) > len(r.few) {
		r.slots = make([]slot[T], 0, len(members))
	}
	r.slots = r.slots[:len(members)]
	for i, m := range members {
		r.slots[i].ctx.Init(&r.ctx, m.Replica().workers.progress)
	}
	r.left.Store(int32(len(members)))
	return r
}

// EndIfSpoolFails makes the round end when a call cannot read the transaction. The vote then fails without blaming
// a backend, so the other answers do not matter (rule D4).
func (r *Round[M, T]) EndIfSpoolFails() { r.spoolFailed = make(chan struct{}, 1) }

// Context returns the context of call i.
func (r *Round[M, T]) Context(i int) context.Context { return &r.slots[i].ctx }

// Send queues all calls on the call workers.
func (r *Round[M, T]) Send() {
	for i := range r.members {
		r.SendTask(r, i)
	}
}

// SendTask queues another task than the call on the call worker of member i. It must eventually answer for i.
func (r *Round[M, T]) SendTask(task Task, i int) {
	r.send(task, i, r.members[i].Replica().workers.calls)
}

// SendWait queues call i on the wait worker, where it does not delay later calls.
func (r *Round[M, T]) SendWait(i int) { r.send(r, i, r.members[i].Replica().workers.waits) }

// SendUnordered starts all calls in goroutines of their own, because the workers run other commits.
func (r *Round[M, T]) SendUnordered() {
	for i, m := range r.members {
		if replica := m.Replica(); !replica.owner.Start(func() { replica.execute(job{r, i, &r.slots[i].ctx}) }) {
			r.Fail(i, storage.ErrClosed)
		}
	}
}

func (r *Round[M, T]) send(call Task, i int, worker chan job) {
	var none T
	s := &r.members[i].Replica().workers
	select {
	case <-s.quit:
		r.Answer(i, none, storage.ErrClosed)
		return
	default:
	}
	if worker == s.calls {
		r.slots[i].ctx.Enqueue()
	}
	select {
	case worker <- job{call, i, &r.slots[i].ctx}:
	default: // the queue may be full of canceled calls; if it stays full, the backend hangs
		now := time.Now()
		s.stalled.CompareAndSwap(nil, &now)
		if now.Sub(*cmp.Or(s.stalled.Load(), &now)) >= limits.Silence {
			r.Answer(i, none, fmt.Errorf("%d calls are waiting: %w", cap(worker), context.DeadlineExceeded))
		}
	}
}

// Execute implements [Task]. It makes call i.
func (r *Round[M, T]) Execute(i int, d Direct) {
	value, err := r.fn(r.Context(i), i, d)
	if !r.Answer(i, value, err) && err == nil && r.late != nil {
		r.late(value, d)
	}
}

// Fail implements [Task]. It answers call i with an error.
func (r *Round[M, T]) Fail(i int, err error) {
	var none T
	r.Answer(i, none, err)
}

// Answer records the answer to call i. It returns false if the call was already answered or
// abandoned.
func (r *Round[M, T]) Answer(i int, value T, err error) bool {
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

// Wait blocks until all calls are answered or have been silent for timeout, or ctx is done. It uses
// a pooled timer, so that the round's context need not allocate one.
func (r *Round[M, T]) Wait(ctx context.Context, timeout time.Duration) {
	if r.left.Load() == 0 {
		return
	}
	next := timeout
	if r.Grace != 0 {
		next = min(r.Grace, timeout)
	}
	timers := &r.members[0].Replica().timers
	timer, ok := timers.Get().(*pausetimer.Timer)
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
			r.hung = r.Grace != 0 && r.waited < timeout && r.hangs()
			if waits = r.waited < timeout && !r.hung; waits {
				next = min(pollInterval, timeout-r.waited)
				if r.Grace != 0 && r.waited < r.Grace {
					next = min(next, r.Grace-r.waited)
				}
				timer.Reset(next)
			} else {
				r.ctx.Expire()
			}
		}
	}
	timer.Stop()
	timers.Put(timer)
}

// silence returns the shortest time for which an unanswered call has made no progress. elapsed is the
// time waited since it was last called.
func (r *Round[M, T]) silence(elapsed time.Duration) time.Duration {
	shortest := r.waited + elapsed
	for i := range r.slots {
		if r.IsPending(i) {
			shortest = min(shortest, r.slots[i].ctx.Silence(elapsed))
		}
	}
	return shortest
}

// WaitBehind waits until done is closed, unless the round ends earlier. It precedes Wait if the calls are queued
// behind those of a transaction in flight (rule L8). It then fails the calls to the members for which failure
// returns an error, so that a hung backend costs only one timeout.
func (r *Round[M, T]) WaitBehind(ctx context.Context, done <-chan struct{}, failure func(M) error) {
	select {
	case <-r.done:
	case <-ctx.Done():
	case <-done:
		for i, m := range r.members {
			if err := failure(m); err != nil {
				r.Fail(i, err)
			}
		}
	}
}

// IsPending reports whether call i has been neither answered nor abandoned.
func (r *Round[M, T]) IsPending(i int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.slots[i].state == pending
}

// pollInterval is how often a round checks for hung backends after its grace period.
const pollInterval = time.Second

// hangs reports whether the unanswered calls should be abandoned: enough backends have answered,
// and nothing explains the silence.
func (r *Round[M, T]) hangs() bool {
	answers := r.Others
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.slots {
		owner := r.members[i].Replica().owner
		if r.slots[i].state == answered {
			if err := r.slots[i].err; err == nil || storage.Classify(err) == storage.ClassAnswer {
				answers++
			}
		} else if !owner.Failed() && (r.waited < r.Grace || owner.MayBeBusy(r.waited-r.Grace)) {
			return false
		}
	}
	return answers >= max(r.Need, 1)
}

// Results ends the round and returns its answers.
func (r *Round[M, T]) Results(op string) []Result[M, T] {
	results := make([]Result[M, T], len(r.slots))
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range r.slots {
		s := &r.slots[i]
		results[i].Member = r.members[i]
		if s.state == pending {
			s.state = abandoned
			results[i].Err = cmp.Or(r.ctx.Context.Err(), context.DeadlineExceeded)
		} else {
			results[i].Value, results[i].Err = s.value, s.err
		}
		if err := results[i].Err; r.waited != 0 && r.ctx.Context.Err() == nil &&
			(errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled)) && !errtype.Is[*storage.LateError](err) && !readers.IsLocal(err) {
			results[i].Err = &storage.LateError{After: r.waited, Hint: hintFor(op, r.hung)}
		}
		if err := results[i].Err; err != nil {
			results[i].Err = r.members[i].Replica().named(op, err)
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
