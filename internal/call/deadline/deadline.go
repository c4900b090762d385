// Package deadline bounds calls to backends, which may hang whatever they promise.
//
// [Call] makes one call under a [Policy], and [Iterate] bounds each step of an iterator. A caller
// whose steps have another shape arms a [Watchdog] itself. Package guard applies them to a mirror's backends.
// The mirror's commits and loads cannot afford a timer or a goroutine per call; they use
// [LazyContext], and commits also a [silence.Tracker] for each backend.
//
// Every timeout here measures silence, never the amount of work (rule N1): it restarts when the call
// reports progress with [Report] or [storage.StillOpening]. Package diskguard does so after each system call, and the
// protocols between hosts pass it on. Work that cannot report, such as an fsync, gets an [Allowance], and a
// remote backend may report that it is busy. Time in which this process did not run counts against
// no backend, so all timers come from package pausetimer.
package deadline

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/storage"
)

// Policy says how long a call may be silent. With only Timeout set, the call runs in the caller's
// goroutine under a context with that timeout, which suffices if it obeys its context.
type Policy struct {
	Timeout time.Duration

	// Remote, if set, is checked when Timeout expires. The timeout restarts if it is only busy.
	Remote storage.Remote
	// SinceProgress selects the error that Hint describes. Timeout counts from the latest progress
	// in any case.
	SinceProgress bool
	// Hint goes into the [storage.LateError] that replaces the error of an expired call if Remote
	// or SinceProgress is set, and the error of an expired step of [Iterate].
	Hint string

	// Step, if set, also limits each step that the call marks with [Step] or [Reader].
	Step time.Duration

	// Start, if set, runs the call in a new goroutine, or returns false if its owner has closed.
	// A call that has not returned Grace after its context was done is abandoned: it may keep
	// running, and its result is discarded.
	Start func(func()) bool
	Grace time.Duration
	// Abort, if set together with Start, cancels the call when it is closed.
	Abort <-chan struct{}
	// Late, if set together with Start, gets the result of an abandoned call that succeeds after all.
	Late func(result any)
}

// Abandoning returns the policy for a call that may hang on a disk, and that no owner has to wait for.
func Abandoning(timeout time.Duration) Policy {
	return Policy{Timeout: timeout, Start: func(call func()) bool {
		go call()
		return true
	}}
}

// ReadPolicy returns the policy for a read from a backend. remote may be nil.
func ReadPolicy(timeout time.Duration, remote storage.Remote) Policy {
	return Policy{Timeout: timeout, Remote: remote, Hint: "read-timeout"}
}

// AbandonedError reports that a call ignored its cancellation and may still be running. It
// matches [context.DeadlineExceeded].
type AbandonedError struct{ After time.Duration }

func (e *AbandonedError) Error() string {
	return fmt.Sprintf("no answer for %v and no response to cancellation: call abandoned", e.After)
}

func (e *AbandonedError) Unwrap() error { return context.DeadlineExceeded }

var errAborted = errors.New("backend failed during the operation")

// Call calls fn under policy p.
func Call[T any](ctx context.Context, p Policy, fn func(context.Context) (T, error)) (T, error) {
	return CallWithCallback(ctx, p, nil, func(ctx context.Context, _ func(context.Context) error) (T, error) {
		return fn(ctx)
	})
}

// Do is [Call] for a function without a result.
func Do(ctx context.Context, p Policy, fn func(context.Context) error) error {
	_, err := Call(ctx, p, func(ctx context.Context) (struct{}, error) { return struct{}{}, fn(ctx) })
	return err
}

// CallWithCallback is [Call] for a function that calls back into its caller. The callback always
// runs in the caller's goroutine, so an abandoned call cannot run it. It must bound its own time.
func CallWithCallback[T any](ctx context.Context, p Policy, callback func() error,
	fn func(ctx context.Context, callback func(context.Context) error) (T, error)) (value T, err error) {
	if p.Step > 0 {
		var steps *Watchdog
		ctx, steps = NewWatchdog(ctx, p.Step)
		ctx = context.WithValue(ctx, stepsKey{}, steps)
		defer steps.Stop()
		defer func() {
			if err != nil && steps.Expired() {
				err = fmt.Errorf("no answer for %v: %w", p.Step, context.DeadlineExceeded)
			} else if err != nil && ctx.Err() != nil {
				err = context.Cause(ctx)
			}
		}()
	}
	var bounded context.Context
	if p.Remote != nil || p.SinceProgress {
		var w *Watchdog
		bounded, w = Watch(ctx, p)
		w.Arm()
		defer w.Stop()
		defer func() { err = w.Explain(err) }()
	} else {
		var cancel context.CancelFunc
		bounded, cancel = WithTimeout(ctx, p.Timeout)
		defer cancel()
	}
	if p.Start != nil {
		return detach(ctx, bounded, p, callback, fn)
	}
	return fn(bounded, func(context.Context) error { return callback() })
}

// detach runs fn with the context bounded in a new goroutine, and serves its callbacks until it
// returns or is abandoned. ctx is the caller's context.
func detach[T any](ctx, bounded context.Context, p Policy, callback func() error,
	fn func(context.Context, func(context.Context) error) (T, error)) (T, error) {
	type result struct {
		value T
		err   error
	}
	var zero T
	bounded, cancel := context.WithCancel(bounded)
	defer cancel()
	done, requests, returned := make(chan result), make(chan chan<- error), make(chan struct{})
	defer close(returned)
	request := func(ctx context.Context) error {
		reply := make(chan error, 1)
		select {
		case requests <- reply:
			return <-reply
		case <-ctx.Done():
			return ctx.Err()
		case <-bounded.Done():
			return bounded.Err()
		}
	}
	if !p.Start(func() {
		value, err := fn(bounded, request)
		select {
		case done <- result{value, err}:
		case <-returned:
			if err == nil && p.Late != nil {
				p.Late(value)
			}
		}
	}) {
		return zero, storage.ErrClosed
	}
	results := done
	canceled := bounded.Done()
	abort := p.Abort
	aborted := false
	var grace <-chan struct{}
	for {
		select {
		case r := <-results:
			if r.err != nil && aborted && ctx.Err() == nil {
				r.err = errAborted
			} else if r.err != nil && bounded.Err() != nil && ctx.Err() == nil {
				r.err = fmt.Errorf("timed out after %v: %w", p.Timeout, r.err)
			}
			return r.value, r.err
		case reply := <-requests:
			reply <- callback()
		case <-abort:
			abort, aborted = nil, true
			cancel()
		case <-canceled:
			canceled, abort = nil, nil
			if p.Grace == 0 { // a result that the cancellation has cut short must not beat the timer
				results = nil
			}
			timer := pausetimer.NewTimer(p.Grace)
			defer timer.Stop()
			grace = timer.C
		case <-grace:
			if err := ctx.Err(); err != nil {
				return zero, err
			}
			if aborted {
				return zero, fmt.Errorf("%w: %w", errAborted, &AbandonedError{After: p.Grace})
			}
			return zero, &AbandonedError{After: p.Timeout}
		}
	}
}

// stepsKey is the context key of the Watchdog that enforces Policy.Step.
type stepsKey struct{}

// Step calls fn as one step of the call that ctx belongs to; see [Policy.Step]. The steps of a
// call must not overlap.
func Step[T any](ctx context.Context, fn func(context.Context) (T, error)) (T, error) {
	if w, ok := ctx.Value(stepsKey{}).(*Watchdog); ok {
		w.Arm()
		defer w.Disarm()
	}
	return fn(ctx)
}

// Reader returns a reader that makes each Read of r a [Step] of the call that ctx belongs to.
func Reader(ctx context.Context, r io.Reader) io.Reader { return stepReader{ctx, r} }

type stepReader struct {
	ctx context.Context
	r   io.Reader
}

// Read implements io.Reader.
func (r stepReader) Read(p []byte) (int, error) {
	return Step(r.ctx, func(context.Context) (int, error) { return r.r.Read(p) })
}
