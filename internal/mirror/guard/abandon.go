package guard

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

// maxAbandoned is the number of abandoned reads of one kind from which further ones fail at once. Each
// may occupy a thread, and a disk may hang for weeks (rule D3).
const maxAbandoned = 64

// abandonedReads counts the reads that are still running although their callers have left.
type abandonedReads struct {
	mu       sync.Mutex // orders the changes of byOp
	returned sync.Cond
	byOp     [ops]atomic.Int32
	moved    [ops]time.Time // when the first of them was abandoned, or the latest has returned; guarded by mu
}

// add counts a read if abandon, which runs under the lock, returns true.
func (a *abandonedReads) add(op Op, abandon func() bool) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !abandon() {
		return false
	}
	if a.byOp[op].Add(1) == 1 {
		a.moved[op] = time.Now()
	}
	return true
}

func (a *abandonedReads) done(op Op) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.byOp[op].Add(-1)
	a.moved[op] = time.Now()
	a.returned.Broadcast()
}

// stuckFor returns for how long none of the reads of a kind has returned.
func (a *abandonedReads) stuckFor(op Op) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.moved[op])
}

// wait returns when the reads have, which may be never.
func (a *abandonedReads) wait() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for op := range a.byOp {
		for a.byOp[op].Load() > 0 {
			a.returned.Wait()
		}
	}
}

// admit returns an error if too many reads are hanging. Those that impatient callers have left on a slow backend do not
// count until they are overdue.
func (r *Replica) admit(op Op) error {
	n := r.abandoned.byOp[op].Load()
	polled := op == OpRoom // each call asks the same
	if polled && n > 0 || n >= maxAbandoned && r.abandoned.stuckFor(op) >= r.owner.Timeouts().Read {
		return fmt.Errorf("%d earlier calls are still hanging: %w", n, context.DeadlineExceeded)
	}
	return nil
}

// abandonable runs fn in a new goroutine, and stops waiting for it soon after ctx is done. fn must therefore not
// use memory that the caller reuses. late, if not nil, gets the result if fn then succeeds after all.
func abandonable[T any](ctx context.Context, r *Replica, op Op, fn func(context.Context) (T, error), late func(T)) (none T, _ error) {
	var value T
	var err error
	h := newHandoff(r, op)
	go func() {
		value, err = protect(r, func() (T, error) { return fn(ctx) })
		if !h.deliver() && err == nil && late != nil {
			late(value)
		}
	}()
	if !h.wait(ctx) {
		return none, ctx.Err()
	}
	return value, err
}

// handoff passes results, one at a time, from a goroutine that may hang to a caller that may stop waiting.
type handoff struct {
	r       *Replica
	op      Op
	claimed atomic.Bool // by a result or by the abandonment, whichever is first
	ready   chan struct{}
}

func newHandoff(r *Replica, op Op) *handoff {
	return &handoff{r: r, op: op, ready: make(chan struct{}, 1)}
}

// deliver announces a result. It returns false if the caller has abandoned the call, and must then not be called again.
func (h *handoff) deliver() bool {
	if h.claimed.CompareAndSwap(false, true) {
		h.ready <- struct{}{}
		return true
	}
	h.r.abandoned.done(h.op)
	return false
}

// wait waits for a result. It abandons the call, and returns false, if there is none soon after ctx is done.
func (h *handoff) wait(ctx context.Context) bool {
	select {
	case <-h.ready:
	case <-ctx.Done():
		grace := pausetimer.NewTimer(h.r.grace())
		defer grace.Stop()
		select {
		case <-h.ready:
		case <-grace.C:
			if h.r.abandoned.add(h.op, func() bool { return h.claimed.CompareAndSwap(false, true) }) {
				return false
			}
			<-h.ready
		}
	}
	h.claimed.Store(false)
	return true
}
