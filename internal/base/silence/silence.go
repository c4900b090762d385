// Package silence measures for how long a call has reported no progress. Package deadline enforces the
// timeouts, and is the one to use; this part is separate so that the storage contract can import it.
package silence

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Progress is the moving deadline of a call. It travels in the call's context, so that the progress
// of other calls to the same backend does not count: a disk may serve reads while its writes hang.
type Progress struct {
	timeout  time.Duration
	start    time.Time
	latest   atomic.Int64 // time from start to the latest report, plus its allowance
	outer    *Progress    // of the enclosing call; may be nil
	queue    *Queue       // of the worker that runs the call; may be nil
	observe  func()       // see Observe; may be nil
	workOnly bool         // see ObserveWork
}

// Key is the context key of a call's [*Progress].
type Key struct{}

// With starts a deadline that passes when no progress is reported for timeout.
func With(ctx context.Context, timeout time.Duration) (context.Context, *Progress) {
	p := &Progress{timeout: timeout, start: time.Now(), outer: Of(ctx)}
	return context.WithValue(ctx, Key{}, p), p
}

// Of returns the Progress of the call that ctx belongs to, or nil if it has none.
func Of(ctx context.Context) *Progress {
	p, _ := ctx.Value(Key{}).(*Progress)
	return p
}

// Share returns ctx with the Progress of other.
func Share(ctx, other context.Context) context.Context {
	return context.WithValue(ctx, Key{}, Of(other))
}

// Observe returns a context whose progress also calls observe, possibly concurrently.
func Observe(ctx context.Context, observe func()) context.Context {
	ctx, p := With(ctx, 0)
	p.observe = observe
	return ctx
}

// ObserveWork is like [Observe], but serializes the calls of observe, and is hidden from [ForWatchdog].
// A takeover that only waits for a busy server has stalled.
func ObserveWork(ctx context.Context, observe func()) context.Context {
	var mu sync.Mutex
	ctx, p := With(ctx, 0)
	p.workOnly = true
	p.observe = func() {
		mu.Lock()
		defer mu.Unlock()
		observe()
	}
	return ctx
}

// ForWatchdog is like [Of], for a caller that also reports failed steps and busy servers.
func ForWatchdog(ctx context.Context) *Progress {
	p := Of(ctx)
	for p != nil && p.workOnly {
		p = p.outer
	}
	return p
}

// Report records that the call, and every call that encloses it, has made a step. The next step
// may take allowance longer than the timeout. Report does nothing if p is nil.
func (p *Progress) Report(allowance time.Duration) {
	if p == nil {
		return
	}
	// Since reads only the monotonic clock, which halves the cost of a report for each record.
	for until := p.start.Add(time.Since(p.start) + allowance); p != nil; p = p.outer {
		if latest := int64(until.Sub(p.start)); latest > p.latest.Load() {
			p.latest.Store(latest)
			if p.queue != nil {
				p.queue.latest.Store(latest)
			}
		}
		if p.observe != nil {
			p.observe()
		}
	}
}

// Remaining postpones the deadline by paused, a time in which the process did not run, and returns
// how long the call may continue without another report.
func (p *Progress) Remaining(paused time.Duration) time.Duration {
	return time.Duration(p.latest.Add(int64(paused))) + p.timeout - time.Since(p.start)
}

// Elapsed returns the time since the call began.
func (p *Progress) Elapsed() time.Duration { return time.Since(p.start) }

// Reset forgets the reports so far, and their allowances.
func (p *Progress) Reset() { p.latest.Store(0) }
