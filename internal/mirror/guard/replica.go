package guard

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// Timeouts limit the silence of calls.
type Timeouts struct {
	Read   time.Duration // one read, or one step of a stream
	Write  time.Duration // a repair
	Switch time.Duration // the switch to a packed storage
	Pack   time.Duration // a call that may read or rewrite the whole storage
	Check  time.Duration // the check of whether a remote backend is only busy
	Close  time.Duration
}

// Owner is the mirror's state of an open backend.
type Owner interface {
	// Name returns the name of the backend.
	Name() string
	// Timeouts returns the current timeouts.
	Timeouts() Timeouts
	// Start runs f in a goroutine that the mirror waits for. It returns false if the mirror has closed.
	Start(f func()) bool
	// Failed reports whether the mirror has stopped using the storage.
	Failed() bool
	// Faulted returns a channel that is closed when the backend is faulted.
	Faulted() <-chan struct{}
	// FailRead faults the backend after a failed read, unless the mirror is better off with it.
	FailRead(reason error)
	// MayBeBusy reports whether other work can explain that the backend has been silent for overdue
	// beyond the grace period of a round.
	MayBeBusy(overdue time.Duration) bool
	// MayBeMarked reports whether a load must look for the damage mark in transaction tid. It does not block.
	MayBeMarked(tid storage.TID) bool
	// Panicked logs a panic of the storage, and returns it as an error.
	Panicked(p any) error
	// Notify receives the invalidations of a [storage.Notifier].
	Notify(storage.Invalidation)
}

// Replica is an open storage of a backend. It is safe for concurrent use.
type Replica struct {
	raw     storage.Storage
	owner   Owner
	remote  bool                // it is a storage.Remote
	starter storage.LoadStarter // nil if it is none
	inner   *Replica            // for reads of the storage below a wrapper; may be nil

	// See abilities.go.
	can       native.Backend
	tx        *txlink.Link
	isWrapper bool
	givesData bool

	views       [purposes]Storage
	history     *History
	abandoned   abandonedReads
	workers     workers
	started     startedLoads
	known       knownFingerprints
	packs       atomic.Int32 // calls of Pack that have not returned
	timers      sync.Pool    // of *pausetimer.Timer, for rounds
	unsubscribe func()
}

// New takes over s, which the caller must not use any more. The replica must be closed.
func New(s storage.Storage, owner Owner, history *History) *Replica {
	r := newReader(s, owner, history)
	if inner := unwrapped(s); inner != nil {
		r.inner = newReader(inner, owner, new(History))
	}
	r.startWorkers()
	if n, err := storage.Can[storage.Notifier](s); err == nil {
		r.unsubscribe = n.Subscribe(owner.Notify)
	}
	return r
}

// newReader returns a replica that is only read, and needs no closing.
func newReader(s storage.Storage, owner Owner, history *History) *Replica {
	r := &Replica{raw: s, owner: owner, history: history, can: native.Of(s), tx: txlink.Of(s), unsubscribe: func() {}}
	r.isWrapper = unwrapped(s) != nil
	r.givesData = txlink.Copies(r.tx, s)
	for purpose := range purposes {
		r.views[purpose] = Storage{r, purpose}
	}
	_, err := storage.Can[storage.Remote](s)
	r.remote = err == nil
	r.starter, _ = storage.Can[storage.LoadStarter](s)
	r.abandoned.returned.L = &r.abandoned.mu
	return r
}

// For returns the storage for calls with the given purpose.
func (r *Replica) For(purpose Purpose) *Storage { return &r.views[purpose] }

// Supports reports whether the backend has an optional interface, even one that [Storage] lacks.
func (r *Replica) Supports(capability reflect.Type) bool { return storage.Supports(r.raw, capability) }

// Quit returns a channel that is closed when the storage has been closed.
func (r *Replica) Quit() <-chan struct{} { return r.workers.quit }

// Close closes the storage, and abandons that after Timeouts.Close. It calls before first, and after when the
// storage is really closed, which may be never.
func (r *Replica) Close(before, after func()) error {
	done := make(chan error, 1)
	end := func() {
		r.unsubscribe()
		before()
		_, err := protect(r, func() (none struct{}, _ error) { return none, r.raw.Close() }) // first, because it interrupts running calls
		r.started.end()
		r.workers.stop()
		r.abandoned.wait()
		if r.inner != nil {
			r.inner.abandoned.wait()
		}
		after()
		done <- err
	}
	if !r.owner.Start(end) {
		end()
	}
	var err error
	select {
	case err = <-done:
	case <-time.After(r.owner.Timeouts().Close):
		err = context.DeadlineExceeded
	}
	if err == nil || errors.Is(err, storage.ErrClosed) {
		return nil
	}
	return r.named("close", err)
}

// named attributes err to the backend.
func (r *Replica) named(op string, err error) error {
	return &storage.BackendError{Backend: r.owner.Name(), Op: op, Err: err}
}

// detached returns the policy for a call that writes, or that may take long. The call runs in a goroutine of
// the mirror, and is abandoned if it has not returned Timeouts.Read after its cancellation. A fault cancels it
// too: a pack may take a day, but must not wait that long for a disk that hangs.
func (r *Replica) detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Start: r.owner.Start, Grace: r.owner.Timeouts().Read, Abort: r.owner.Faulted()}
}

// protect calls fn. A panic fails the call instead of the process, whose other backends are healthy.
func protect[T any](r *Replica, fn func() (T, error)) (value T, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = r.owner.Panicked(p)
		}
	}()
	return fn()
}
