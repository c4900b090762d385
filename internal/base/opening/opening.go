// Package opening carries the state of a Backend.Open call in its context: whether the storage
// must exist, and who observes its progress. It is a leaf, so that the storage contract and the
// mirror share the context keys.
package opening

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
)

type (
	mustExistKey struct{}
	observerKey  struct{}
	decisionKey  struct{}
)

// WithDecision returns a context for opening mirrors whose Force comes from a stored decision, and not
// from the flag -force. Such a Force always applies, is not recorded as a use of the flag, and lowers
// the default quorums to one until enough backends are in sync.
func WithDecision(ctx context.Context) context.Context {
	return context.WithValue(ctx, decisionKey{}, true)
}

// Decided reports whether ctx comes from [WithDecision].
func Decided(ctx context.Context) bool { return ctx.Value(decisionKey{}) != nil }

// WithMustExist returns a context for which [MustExist] returns exists.
func WithMustExist(ctx context.Context, exists bool) context.Context {
	return context.WithValue(ctx, mustExistKey{}, exists)
}

// MustExist reports whether the storage that is opened with ctx must already exist.
func MustExist(ctx context.Context) bool {
	exists, _ := ctx.Value(mustExistKey{}).(bool)
	return exists
}

// observer is an element of a chain, because a mirror may be a backend of another mirror.
type observer struct {
	mu       sync.Mutex // serializes progress, because backends are opened and read concurrently
	progress func()
	outer    *observer
}

func observerOf(ctx context.Context) *observer {
	o, _ := ctx.Value(observerKey{}).(*observer)
	return o
}

// Observe returns a context for which [Progress] calls progress, and then the observers of ctx.
func Observe(ctx context.Context, progress func()) context.Context {
	return context.WithValue(ctx, observerKey{}, &observer{progress: progress, outer: observerOf(ctx)})
}

// Observed reports whether ctx has an observer.
func Observed(ctx context.Context) bool { return observerOf(ctx) != nil }

// Progress notifies the observers of ctx.
func Progress(ctx context.Context) {
	for o := observerOf(ctx); o != nil; o = o.outer {
		o.notify()
	}
}

func (o *observer) notify() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progress()
}

// WithIdleTimeout returns a context that expires when [Progress] has not been called for timeout.
// A fixed deadline would not do: a large file whose index is lost has to be read completely.
// Time during which the process is suspended does not count.
func WithIdleTimeout(parent context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	c := &idleContext{timeout: timeout, done: make(chan struct{}), deadline: time.Now().Add(timeout)}
	c.Context = Observe(parent, c.extend)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.timer = pausetimer.AfterFunc(timeout, c.expire)
	c.detach = context.AfterFunc(parent, func() { c.cancel(parent.Err()) })
	return c, func() { c.cancel(context.Canceled) }
}

type idleContext struct {
	context.Context
	timeout time.Duration
	done    chan struct{}
	timer   *pausetimer.Timer
	detach  func() bool // stops following the parent

	mu       sync.Mutex // guards the fields below
	deadline time.Time
	err      error
}

func (c *idleContext) extend() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.deadline = time.Now().Add(c.timeout)
	}
}

// expire cancels c, unless there has been progress since the timer was set.
func (c *idleContext) expire() {
	c.mu.Lock()
	c.deadline = c.deadline.Add(c.timer.Paused())
	left := time.Until(c.deadline)
	if left > 0 && c.err == nil {
		c.timer.Reset(left)
	}
	c.mu.Unlock()
	if left <= 0 {
		c.cancel(context.DeadlineExceeded)
	}
}

func (c *idleContext) cancel(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	c.err = err
	c.timer.Stop()
	c.detach()
	close(c.done)
}

// Deadline implements [context.Context]. Progress postpones the deadline.
func (c *idleContext) Deadline() (time.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, ok := c.Context.Deadline(); ok && d.Before(c.deadline) {
		return d, true
	}
	return c.deadline, true
}

// Done implements [context.Context].
func (c *idleContext) Done() <-chan struct{} { return c.done }

// Err implements [context.Context].
func (c *idleContext) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}
