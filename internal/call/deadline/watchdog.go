package deadline

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/storage"
)

// Watchdog cancels a context when one step of an operation is silent for too long. A step lasts from
// Arm to Disarm; the time between steps does not count.
// A Watchdog is safe for concurrent use.
type Watchdog struct {
	policy Policy
	parent context.Context
	ctx    context.Context // canceled on expiry and by Stop
	cancel context.CancelFunc
	outer  *Progress // of the enclosing call, to which each step is progress; may be nil
	own    *Progress // of the steps

	armed atomic.Bool
	// During a burst, steps neither lock nor read the clock. They all count as if they happened at its end.
	burst atomic.Bool

	// A log has a step for each record, so steps leave the timer running, and timedOut corrects it.
	mu      sync.Mutex        // guards the fields below
	timer   *pausetimer.Timer // nil until the first Arm
	running bool              // timedOut will be called
	steps   int               // since the last burst
	later   bool              // the step began after the timer was set
	began   time.Duration     // of that step, as own.Elapsed
	expired bool
}

// A burst begins after burstAfter steps, and lasts for burstTime, by which it may delay an expiry.
const (
	burstAfter = 64
	burstTime  = 10 * time.Millisecond
)

// NewWatchdog returns a disarmed watchdog and the context that it cancels. The caller must call
// Stop.
func NewWatchdog(ctx context.Context, timeout time.Duration) (context.Context, *Watchdog) {
	return Watch(ctx, Policy{Timeout: timeout})
}

// Series makes consecutive calls under one watchdog, which costs less than [Do] for each.
type Series struct{ w *Watchdog }

// NewSeries returns a Series with the Timeout, Remote and Hint of p. The caller must call Stop.
func NewSeries(ctx context.Context, p Policy) Series {
	_, w := Watch(ctx, p)
	return Series{w}
}

// Do calls fn. Once a call has expired, later ones get a context that is done.
func (s Series) Do(fn func(context.Context) error) error {
	s.w.own.Reset() // an allowance ends with its call
	s.w.Arm()
	defer s.w.Disarm()
	return s.w.Explain(fn(s.w.ctx))
}

// Stop cancels the context of the calls.
func (s Series) Stop() { s.w.Stop() }

// Watch is like [NewWatchdog], with the Timeout, Remote and Hint of p.
func Watch(parent context.Context, p Policy) (context.Context, *Watchdog) {
	w := &Watchdog{policy: p, parent: parent, outer: silence.ForWatchdog(parent)}
	w.ctx, w.cancel = context.WithCancel(parent)
	w.ctx, w.own = WithProgress(w.ctx, p.Timeout)
	return w.ctx, w
}

// Arm begins a step, or restarts the timeout of the current one.
func (w *Watchdog) Arm() {
	if w.burst.Load() {
		w.armed.Store(true)
		if w.burst.Load() { // endBurst will see the step
			return
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed.Store(true)
	w.beginStepLocked()
	if w.steps++; w.steps == burstAfter && w.policy.Timeout >= 10*burstTime {
		w.burst.Store(true)
		time.AfterFunc(burstTime, w.endBurst)
	}
}

func (w *Watchdog) endBurst() {
	w.mu.Lock()
	w.steps = 0
	stopped := !w.burst.Swap(false)
	if w.armed.Load() {
		w.beginStepLocked()
	}
	w.mu.Unlock()
	if !stopped {
		w.outer.Report(0)
	}
}

func (w *Watchdog) beginStepLocked() {
	switch w.later = w.running; {
	case w.running:
		w.began = w.own.Elapsed()
	case w.timer == nil:
		w.timer = pausetimer.AfterFunc(w.policy.Timeout, w.timedOut)
	default:
		w.timer.Reset(w.policy.Timeout)
	}
	w.running = true
}

// Disarm ends a step. The watchdog cannot expire until it is armed again.
func (w *Watchdog) Disarm() {
	if w.burst.Load() {
		w.armed.Store(false)
		return
	}
	w.outer.Report(0)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed.Store(false)
}

// Stop disarms the watchdog and cancels its context.
func (w *Watchdog) Stop() {
	w.burst.Store(false)
	w.Disarm()
	w.cancel()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.timer != nil && w.timer.Stop() {
		w.running = false
	}
}

// Expired reports whether the watchdog has canceled its context because a step took too long.
// It returns false once the parent context is done, whose error then explains a failure.
func (w *Watchdog) Expired() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.expired && w.parent.Err() == nil
}

// overdueLocked reports whether a step has used up its timeout. Otherwise it sets the timer for the rest
// of the step, if there is one. paused is the time in which the process did not run.
func (w *Watchdog) overdueLocked(paused time.Duration) bool {
	if !w.armed.Load() || w.burst.Load() { // endBurst sets the timer again
		w.running = false
		return false
	}
	left := w.policy.Timeout - max(0, w.own.Elapsed()-w.began-paused)
	if !w.later || left <= 0 {
		return true
	}
	w.later = false
	w.timer.Reset(left)
	return false
}

// timedOut cancels the context, unless the policy grants the step more time.
func (w *Watchdog) timedOut() {
	w.mu.Lock()
	paused := w.timer.Paused()
	silent := w.own.Remaining(paused) <= 0
	overdue := w.overdueLocked(paused)
	w.later = false
	w.mu.Unlock()
	if !overdue {
		return
	}
	busy := silent && w.policy.Remote != nil && w.policy.Remote.Check(w.ctx) == nil
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.overdueLocked(0) { // the step ended during the check
		return
	}
	more := w.own.Remaining(0)
	if busy {
		w.outer.Report(0)
		more = w.policy.Timeout
	}
	if more > 0 {
		w.timer.Reset(more)
		return
	}
	w.expired, w.running = true, false
	w.cancel()
}

// Explain replaces an error that the expiry caused, which would only say "context canceled".
func (w *Watchdog) Explain(err error) error {
	if err != nil && w.Expired() {
		return &storage.LateError{After: w.policy.Timeout, Hint: w.policy.Hint}
	}
	return err
}
