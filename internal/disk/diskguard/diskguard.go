// Package diskguard lets a caller leave a system call behind when its disk hangs.
//
// A call to a hung disk ignores contexts, and cannot be interrupted. A [Guard] therefore runs each
// call in another goroutine, and limits their number, because each one occupies a thread. Nothing
// can wait for an abandoned call: it ends when the disk responds, which may be never.
package diskguard

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// MaxCalls is the number of calls that a Guard runs at a time. Further ones wait for their turn.
const MaxCalls = 64

// OptionalTimeout is how long a server waits for a disk that no database needs, such as that of a backup or the log.
const OptionalTimeout = time.Second

// Guard runs the calls to one disk. It is safe for concurrent use.
type Guard struct {
	path    string
	slots   chan struct{} // a semaphore for running calls
	overdue atomic.Int32  // calls that have timed out and are still running
	stopped chan struct{} // closed by Stop
	buffers buffers
}

// New returns a guard for the disk of path.
func New(path string) *Guard { return newGuard(path, MaxCalls) }

// NewSerial returns a guard that runs one call at a time, for the writes of one file. An abandoned
// write then neither mixes with the next one nor overwrites it.
func NewSerial(path string) *Guard { return newGuard(path, 1) }

func newGuard(path string, calls int) *Guard {
	return &Guard{path: path, slots: make(chan struct{}, calls), stopped: make(chan struct{})}
}

// HungError reports that a disk does not respond. It matches [context.DeadlineExceeded].
type HungError struct{ Path string }

func (e *HungError) Error() string { return "the disk of " + e.Path + " is not responding" }
func (e *HungError) Unwrap() error { return context.DeadlineExceeded }

// Hung reports whether a call has timed out and is still running.
func (g *Guard) Hung() bool { return g.overdue.Load() > 0 }

// Stop makes the calls that are waiting, and later ones, return [storage.ErrClosed]. It may be called once.
func (g *Guard) Stop() { close(g.stopped) }

// Idle reports whether no call is running.
func (g *Guard) Idle() bool { return len(g.slots) == 0 }

// Wait waits until the calls that are running have returned, including abandoned ones. Only one
// goroutine may call it at a time.
func (g *Guard) Wait() {
	for range cap(g.slots) {
		g.slots <- struct{}{}
	}
	for range cap(g.slots) {
		<-g.slots
	}
}

// outcome is the result of a call, or its panic.
type outcome[T any] struct {
	value    T
	err      error
	panicked any
}

// Call returns the result of fn, unless ctx is done or timeout expires first. A timeout of 0 sets no
// limit. After a timeout, Call returns a [*HungError], and so do all calls until fn has returned.
// The return of fn is progress of the call that ctx belongs to (rule N1).
//
// An abandoned fn keeps running, so it must not use memory that the caller reuses. If it succeeds,
// its result goes to discard, which may be nil.
func Call[T any](ctx context.Context, g *Guard, timeout time.Duration, fn func() (T, error), discard func(T)) (none T, _ error) {
	if g.Hung() {
		return none, &HungError{g.path}
	}
	var expired <-chan struct{}
	if timeout > 0 {
		timer := pausetimer.NewTimer(timeout)
		defer timer.Stop()
		expired = timer.C
	}
	select {
	case g.slots <- struct{}{}:
	case <-ctx.Done():
		return none, ctx.Err()
	case <-g.stopped:
		return none, storage.ErrClosed
	case <-expired:
		return none, &HungError{g.path}
	}
	done, abandoned := make(chan outcome[T]), make(chan bool, 1)
	go func() {
		o := run(fn)
		select {
		case done <- o:
			return // the caller frees the slot, so that the guard is idle when Call returns
		case overdue := <-abandoned:
			if o.err == nil && o.panicked == nil && discard != nil {
				discard(o.value)
			}
			if overdue {
				g.overdue.Add(-1)
			}
		}
		<-g.slots
	}()
	select {
	case o := <-done:
		<-g.slots
		if o.panicked != nil {
			panic(o.panicked) // the caller may confine it to one connection or backend
		}
		deadline.Report(ctx)
		return o.value, o.err
	case <-ctx.Done():
		abandoned <- false
		return none, ctx.Err()
	case <-g.stopped:
		abandoned <- false
		return none, storage.ErrClosed
	case <-expired:
		g.overdue.Add(1)
		abandoned <- true
		return none, &HungError{g.path}
	}
}

func run[T any](fn func() (T, error)) (o outcome[T]) {
	defer func() { o.panicked = recover() }()
	o.value, o.err = fn()
	return o
}

// Do is [Call] for a function without a result.
func (g *Guard) Do(ctx context.Context, timeout time.Duration, fn func() error) error {
	_, err := Call(ctx, g, timeout, func() (struct{}, error) { return struct{}{}, fn() }, nil)
	return err
}

// Try starts fn in the background, unless the disk is busy, and reports whether it has. It is for work that is only
// a hint.
func (g *Guard) Try(fn func()) bool {
	if len(g.slots) >= MaxCalls/4 {
		return false
	}
	select {
	case g.slots <- struct{}{}:
		go func() {
			defer func() { <-g.slots }()
			fn()
		}()
		return true
	default:
		return false
	}
}

// releaseWait is how long [Guard.Release] waits.
const releaseWait = time.Second

// Release runs fn, which closes or removes files, as soon as the disk allows. It returns the error of
// fn, or nil if it leaves fn to the background: after a second, or at once if the disk hangs. Removing
// a large file is slow on a healthy disk, so that does not make other calls fail.
func (g *Guard) Release(fn func() error) error {
	done := make(chan error, 1)
	go func() {
		g.slots <- struct{}{}
		err := fn()
		<-g.slots
		done <- err
	}()
	if g.Hung() {
		return nil
	}
	timer := pausetimer.NewTimer(releaseWait)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return nil
	}
}

// NoTimeout returns 0, for reads that may take any time.
func NoTimeout() time.Duration { return 0 }
