package deadline

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/silence"
)

// LazyContext is like [WithTimeout], but costs nothing until its Done or Deadline method is called or
// progress is reported, which a storage does only when it has to wait. The timeout starts at that
// moment. The owner must call Release.
type LazyContext struct {
	context.Context               // the parent
	Timeout         time.Duration // 0 means that only Expire ends the context

	started atomic.Pointer[startedContext]
}

type startedContext struct {
	context.Context
	cancel context.CancelFunc
}

func (c *LazyContext) start() *startedContext {
	if s := c.started.Load(); s != nil {
		return s
	}
	s := new(startedContext)
	if c.Timeout == 0 {
		s.Context, s.cancel = context.WithCancel(c.Context)
	} else {
		s.Context, s.cancel = WithTimeout(c.Context, c.Timeout)
	}
	if c.started.CompareAndSwap(nil, s) {
		return s
	}
	s.cancel()
	return c.started.Load()
}

// Deadline implements context.Context.
func (c *LazyContext) Deadline() (time.Time, bool) { return c.start().Deadline() }

// Done implements context.Context.
func (c *LazyContext) Done() <-chan struct{} { return c.start().Done() }

// Err implements context.Context.
func (c *LazyContext) Err() error {
	if s := c.started.Load(); s != nil {
		return s.Err()
	}
	return c.Context.Err()
}

// Value implements context.Context.
func (c *LazyContext) Value(key any) any {
	if key == (silence.Key{}) && c.Timeout != 0 {
		return c.start().Value(key)
	}
	return c.Context.Value(key)
}

// Expire cancels the context, whether or not anything waits on it yet.
func (c *LazyContext) Expire() { c.start().cancel() }

// Release frees the context's resources, and cancels it if anything has waited on it.
func (c *LazyContext) Release() {
	if s := c.started.Load(); s != nil {
		s.cancel()
	}
}
