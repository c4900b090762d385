package silence

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Queue follows the progress of a worker that runs calls in order. A call that waits for its turn is
// not silent while the calls ahead of it make progress.
type Queue struct {
	start  time.Time
	latest atomic.Int64 // as in Progress, of the call that has reported last
}

// NewQueue returns a Queue without progress.
func NewQueue() *Queue { return &Queue{start: time.Now()} }

// Tracker is the context of a call whose caller measures the silence itself, with a timer that it
// has anyway. It allocates nothing, and reads the clock only after a report.
type Tracker struct {
	context.Context
	progress Progress
	linked   sync.Once // most calls report nothing, and need not search the parent
	queue    *Queue
	queued   atomic.Bool
	ahead    int64 // queue.latest when the call was queued

	// Only Silence uses these fields.
	seen   int64
	silent time.Duration
}

// Init makes t the context of a call within parent, to the backend whose worker q follows.
func (t *Tracker) Init(parent context.Context, q *Queue) {
	t.Context, t.queue, t.progress.start = parent, q, q.start
}

// Value implements context.Context.
func (t *Tracker) Value(key any) any {
	if key == (Key{}) {
		t.linked.Do(func() { t.progress.outer = Of(t.Context) })
		return &t.progress
	}
	return t.Context.Value(key)
}

// Enqueue must be called before the call is handed to the worker, if it is.
func (t *Tracker) Enqueue() {
	t.ahead, t.progress.queue = t.queue.latest.Load(), t.queue
	t.queued.Store(true)
}

// Begin must be called by the worker when it starts the call. From then on, only the call's own
// progress counts.
func (t *Tracker) Begin() {
	if !t.queued.Load() {
		return
	}
	if latest := t.queue.latest.Load(); latest != t.ahead { // its allowance has ended with its call
		t.progress.latest.Store(min(latest, int64(time.Since(t.queue.start))))
	}
	t.queued.Store(false)
}

// Silence returns for how long the call has made no progress, which is negative during an allowance.
// elapsed is how long the caller has waited since it last asked. One goroutine at a time may call it.
func (t *Tracker) Silence(elapsed time.Duration) time.Duration {
	queued, latest := t.queued.Load(), t.progress.latest.Load()
	if ahead := t.queue.latest.Load(); queued && ahead != t.ahead {
		latest = ahead
	}
	t.silent += elapsed
	if latest != t.seen {
		// The clock includes pauses of the process, and elapsed does not.
		t.seen, t.silent = latest, min(elapsed, time.Since(t.queue.start)-time.Duration(latest))
	}
	return t.silent
}
