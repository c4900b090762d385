package pausetimer

import (
	"context"
	"time"
)

// WithTimeout is like [context.WithTimeout], but counts only time in which the process runs.
// The context's Deadline moves when the process is paused.
func WithTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return WithExtensibleTimeout(parent, d, nil)
}

// WithExtensibleTimeout is like [WithTimeout], but whenever the time is up, it first asks more, unless
// that is nil, how much longer to wait. more gets the result of [Timer.Paused]. The context's Deadline
// calls it too, with 0.
func WithExtensibleTimeout(parent context.Context, d time.Duration, more func(paused time.Duration) time.Duration) (context.Context, context.CancelFunc) {
	if d <= 0 {
		return context.WithTimeout(parent, d)
	}
	inner, cancel := context.WithCancelCause(parent)
	c := &timeoutContext{Context: parent, inner: inner, timer: new(Timer), more: more}
	c.timer.f = func() {
		if more != nil && inner.Err() == nil {
			if left := more(c.timer.Paused()); left > 0 {
				c.timer.Reset(left)
				return
			}
		}
		cancel(expired{})
	}
	c.timer.Reset(d)
	return c, func() {
		c.timer.Stop()
		cancel(nil)
	}
}

// expired is the cause with which the timer cancels the inner context.
type expired struct{}

func (expired) Error() string { return context.DeadlineExceeded.Error() }

// timeoutContext takes its values from the parent and not from inner. Otherwise derived
// contexts would attach directly to inner and report context.Canceled at the deadline.
type timeoutContext struct {
	context.Context // the parent
	inner           context.Context
	timer           *Timer
	more            func(paused time.Duration) time.Duration // may be nil
}

// Deadline implements context.Context.
func (c *timeoutContext) Deadline() (time.Time, bool) {
	own := c.timer.deadline()
	if c.more != nil && c.inner.Err() == nil {
		if extended := time.Now().Add(c.more(0)); extended.After(own) {
			own = extended
		}
	}
	if parent, ok := c.Context.Deadline(); ok && parent.Before(own) {
		return parent, true
	}
	return own, true
}

// Done implements context.Context.
func (c *timeoutContext) Done() <-chan struct{} { return c.inner.Done() }

// Err implements context.Context.
func (c *timeoutContext) Err() error {
	err := c.inner.Err()
	if err != nil && context.Cause(c.inner) == error(expired{}) {
		return context.DeadlineExceeded
	}
	return err
}

// AfterFunc lets package context derive contexts without a goroutine for each.
func (c *timeoutContext) AfterFunc(f func()) (stop func() bool) {
	return context.AfterFunc(c.inner, f)
}
