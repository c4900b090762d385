package pausetimer

import (
	"context"
	"time"
)

// WithTimeout is like [context.WithTimeout], but counts only time in which the process runs.
// The context's Deadline moves when the process is paused.
func WithTimeout(parent context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d <= 0 {
		return context.WithTimeout(parent, d)
	}
	inner, cancel := context.WithCancelCause(parent)
	c := &timeoutContext{Context: parent, inner: inner, timer: AfterFunc(d, func() { cancel(expired{}) })}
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
}

// Deadline implements context.Context.
func (c *timeoutContext) Deadline() (time.Time, bool) {
	own := c.timer.deadline()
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
