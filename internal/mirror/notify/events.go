// Package notify delivers what a mirror announces: events, which never make it wait, and invalidations, which are
// synchronous calls.
package notify

import (
	"context"
	"sync"
)

// Events delivers events to watchers and to the log, in order. Watchers never wait for the log, which may hang on the
// very disk that an event is about. The exported fields must be set before the first use.
type Events[E any] struct {
	Log func(E)
	// Start starts the goroutine that calls Log, and returns false if it is too late for that.
	Start func(func()) bool
	// WithMissed returns an event for a watcher that has missed the given number of preceding ones.
	WithMissed func(E, int) E

	watchers watchers[E]
	mu       sync.Mutex // guards the fields below
	waiting  []E        // events not yet logged
	busy     bool
}

// Watch returns a channel that receives all subsequent events, until ctx is done or [Events.Close] is called.
func (q *Events[E]) Watch(ctx context.Context) <-chan E { return q.watchers.add(ctx) }

// Send passes e to the watchers and, if logged is set, queues it for the log. It does not block.
func (q *Events[E]) Send(e E, logged bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.watchers.send(e, q.WithMissed)
	if !logged {
		return
	}
	q.waiting = append(q.waiting, e)
	if !q.busy {
		q.busy = q.Start(q.deliver)
	}
}

// Close closes the channels of all watchers.
func (q *Events[E]) Close() { q.watchers.close() }

func (q *Events[E]) deliver() {
	for {
		q.mu.Lock()
		batch := q.waiting
		q.waiting = nil
		if len(batch) == 0 {
			q.busy = false
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		for _, e := range batch {
			q.Log(e)
		}
	}
}

// watcherBuffer is how many events a watcher may be behind before it misses some.
const watcherBuffer = 256

// watchers delivers events to the callers of Watch. Sending never blocks.
type watchers[E any] struct {
	mu   sync.Mutex     // guards the fields below
	all  map[chan E]int // the number of events that each has missed
	done bool
}

func (w *watchers[E]) add(ctx context.Context) <-chan E {
	ch := make(chan E, watcherBuffer)
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.done || ctx.Err() != nil {
		close(ch)
		return ch
	}
	if w.all == nil {
		w.all = make(map[chan E]int)
	}
	w.all[ch] = 0
	context.AfterFunc(ctx, func() { w.remove(ch) })
	return ch
}

func (w *watchers[E]) remove(ch chan E) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.all[ch]; ok {
		delete(w.all, ch)
		close(ch)
	}
}

func (w *watchers[E]) send(e E, withMissed func(E, int) E) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for ch, missed := range w.all {
		select {
		case ch <- withMissed(e, missed):
			w.all[ch] = 0
		default:
			w.all[ch]++
		}
	}
}

func (w *watchers[E]) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done = true
	for ch := range w.all {
		close(ch)
	}
	w.all = nil
}
