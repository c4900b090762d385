package raidstorage

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// opening is the context of Backend.Open: it ends when the opener has given no sign for
// Timeouts.Open. A large file whose index is lost is read whole, which takes as long as it
// takes.
type opening struct {
	context.Context // the parent
	timeout         time.Duration
	done            chan struct{}
	timer           *pausetimer.Timer
	stop            func() bool // of looking at the parent

	mu       sync.Mutex // guards the fields below
	deadline time.Time
	err      error
}

type openingKey struct{}

// StillOpening reports progress from within [Backend.Open], which restarts the
// [Timeouts.Open] timer. ctx must be the context passed to Open, or be derived from it.
// StillOpening does nothing if the caller of Open does not track progress.
func StillOpening(ctx context.Context) {
	switch o := ctx.Value(openingKey{}).(type) {
	case *opening:
		o.extend()
		StillOpening(o.Context) // a mirror may be a member of another
	case *watchedOpening:
		o.progress()
		StillOpening(o.Context)
	}
}

// watchedOpening is the context of a Backend.Open that somebody else calls than a mirror.
type watchedOpening struct {
	context.Context // the parent
	progress        func()
}

// ForOpening returns a context for calling [Backend.Open] on behalf of a mirror, as a host
// does when it opens a backend for a mirror on another host. With this context, [MustExist]
// returns exists, and [StillOpening] calls progress, which must not block.
func ForOpening(ctx context.Context, exists bool, progress func()) context.Context {
	return context.WithValue(&watchedOpening{ctx, progress}, mustExistKey{}, exists)
}

// Value implements context.Context.
func (o *watchedOpening) Value(key any) any {
	if key == (openingKey{}) {
		return o
	}
	return o.Context.Value(key)
}

func newOpening(parent context.Context, timeout time.Duration) *opening {
	o := &opening{Context: parent, timeout: timeout, done: make(chan struct{}), deadline: time.Now().Add(timeout)}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.timer = pausetimer.AfterFunc(timeout, o.expire)
	o.stop = context.AfterFunc(parent, func() { o.end(parent.Err()) })
	return o
}

func (o *opening) extend() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err == nil {
		o.deadline = time.Now().Add(o.timeout)
	}
}

// expire ends o, unless there was a sign since the timer was set.
func (o *opening) expire() {
	o.mu.Lock()
	o.deadline = o.deadline.Add(o.timer.Paused())
	left := time.Until(o.deadline)
	if left > 0 && o.err == nil {
		o.timer.Reset(left)
	}
	o.mu.Unlock()
	if left <= 0 {
		o.end(context.DeadlineExceeded)
	}
}

// end ends o for err, if it has not ended.
func (o *opening) end(err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil {
		return
	}
	o.err = err
	o.timer.Stop()
	o.stop()
	close(o.done)
}

// Deadline implements context.Context. It may come to be later.
func (o *opening) Deadline() (time.Time, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if d, ok := o.Context.Deadline(); ok && d.Before(o.deadline) {
		return d, true
	}
	return o.deadline, true
}

// Done implements context.Context.
func (o *opening) Done() <-chan struct{} { return o.done }

// Err implements context.Context.
func (o *opening) Err() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.err
}

// Value implements context.Context.
func (o *opening) Value(key any) any {
	if key == (openingKey{}) {
		return o
	}
	return o.Context.Value(key)
}
