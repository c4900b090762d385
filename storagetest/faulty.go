package storagetest

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// maxCalls bounds the history that Calls returns. Beyond it, the older half is discarded.
const maxCalls = 1 << 16

// FaultyStorage wraps a storage and injects a [Fault] into selected calls.
// Without faults it behaves like the wrapped storage and has the same optional
// interfaces, except Flusher, LoadStarter, Preparer, Remote and Reserver. It is
// safe for concurrent use. It blocks only on channels and timers, so it works in a
// testing/synctest bubble.
type FaultyStorage struct {
	inner storage.Storage
	*injector
}

// injector holds the faults and the history of a [FaultyStorage]. All storages that a test [Mirror]
// opens for one backend share it.
type injector struct {
	detectsDamage bool // corrupted data is reported, as by the checksums of a file; immutable

	mu       sync.Mutex // guards the fields below; never held across a call of inner, a hook or a wait
	faults   []*activeFault
	fired    int
	nextCall int // the next CallRecord.N
	calls    []*CallRecord
	entered  map[Call]int
	changed  chan struct{}   // closed and replaced when a call is entered, or returns
	release  chan struct{}   // closed and replaced by Release
	cut      context.Context // canceled when the connection is cut
	cutOff   context.CancelCauseFunc
	open     map[*faultyTxn]struct{}
}

var _ storage.Wrapper = (*FaultyStorage)(nil)

// Faulty returns a [FaultyStorage] that wraps s and has no faults yet. Closing
// it closes s.
func Faulty(s storage.Storage) *FaultyStorage {
	f := &FaultyStorage{inner: s, injector: &injector{
		entered: map[Call]int{},
		changed: make(chan struct{}),
		release: make(chan struct{}),
		open:    map[*faultyTxn]struct{}{},
	}}
	f.cut, f.cutOff = context.WithCancelCause(context.Background())
	return f
}

// reopen wraps s, another handle on the same data, with the faults of f. It fails while f is cut
// off.
func (f *FaultyStorage) reopen(s storage.Storage) (storage.Storage, error) {
	f.mu.Lock()
	err := context.Cause(f.cut)
	f.mu.Unlock()
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return &FaultyStorage{inner: s, injector: f.injector}, nil
}

// heal ends all faults, including their lasting effects.
func (f *FaultyStorage) heal() {
	f.Clear()
	f.Release()
	f.Reconnect()
}

// Inject adds faults. Each call is hit by the first fault that selects it.
func (f *FaultyStorage) Inject(faults ...Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, fault := range faults {
		f.faults = append(f.faults, &activeFault{Fault: fault})
	}
}

// Clear removes all faults. Calls that are hanging stay blocked until
// [FaultyStorage.Release].
func (f *FaultyStorage) Clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.faults = nil
}

// Fired returns the number of calls that faults have hit so far.
func (f *FaultyStorage) Fired() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.fired
}

// Calls returns the calls intercepted so far, in order of arrival. The history
// is bounded; the oldest calls are discarded first.
func (f *FaultyStorage) Calls() []CallRecord {
	f.mu.Lock()
	defer f.mu.Unlock()
	calls := make([]CallRecord, len(f.calls))
	for i, c := range f.calls {
		calls[i] = *c
	}
	return calls
}

// Release unblocks all calls that are currently hanging.
func (f *FaultyStorage) Release() {
	f.mu.Lock()
	defer f.mu.Unlock()
	close(f.release)
	f.release = make(chan struct{})
}

// WaitFor waits until n calls of the given kind, or of any kind for CallAny,
// have started since [Faulty] was called. A call that has started can be
// released. WaitFor returns the context's error if ctx is done first.
func (f *FaultyStorage) WaitFor(ctx context.Context, call Call, n int) error {
	for {
		f.mu.Lock()
		entered, changed := f.entered[call], f.changed
		f.mu.Unlock()
		if entered >= n {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("%d of %d calls of %q: %w", entered, n, call, ctx.Err())
		}
	}
}

// WaitIdle waits until no call of the given kind is in progress. It returns the
// context's error if ctx is done first.
func (f *FaultyStorage) WaitIdle(ctx context.Context, call Call) error {
	for {
		f.mu.Lock()
		busy := slices.ContainsFunc(f.calls, func(r *CallRecord) bool { return r.Call == call && !r.Done })
		changed := f.changed
		f.mu.Unlock()
		if !busy {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fmt.Errorf("a call of %q is in progress: %w", call, ctx.Err())
		}
	}
}

// CutOff simulates a lost server connection. Calls in progress are interrupted,
// and later calls fail with an error that matches [ErrInjected]. Open
// transactions, including voted ones, are aborted in the wrapped storage, and
// invalidations are dropped. Only Close still works.
func (f *FaultyStorage) CutOff() {
	f.mu.Lock()
	f.cutOff(fmt.Errorf("%w: the connection is cut", ErrInjected))
	var open []*faultyTxn
	for t := range f.open {
		open = append(open, t)
	}
	f.mu.Unlock()
	for _, t := range open {
		t.abortIfIdle()
	}
}

// Reconnect reverses [FaultyStorage.CutOff] for new calls and new transactions.
func (f *FaultyStorage) Reconnect() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.cut.Err() == nil {
		return
	}
	f.cut, f.cutOff = context.WithCancelCause(context.Background())
}

// Supports reports whether the wrapped storage has the optional interface.
func (f *FaultyStorage) Supports(capability reflect.Type) bool {
	return storage.Supports(f.inner, capability)
}

// call is an intercepted call in progress.
type call struct {
	f       *FaultyStorage
	record  *CallRecord // guarded by f.mu
	fault   *Fault      // nil if no fault hit the call
	err     error       // the fault's error
	release chan struct{}
	cut     context.Context
}

// enter counts a call and chooses its fault. cut is the connection of the call's transaction, or
// nil for the storage's current connection.
func (f *FaultyStorage) enter(what Call, oid storage.OID, tid storage.TID, cut context.Context) *call {
	f.mu.Lock()
	defer f.mu.Unlock()
	if cut == nil {
		cut = f.cut
	}
	c := &call{f: f, record: &CallRecord{N: f.nextCall, Call: what, OID: oid, TID: tid}, release: f.release, cut: cut}
	f.entered[what]++
	if !what.asynchronous() {
		f.nextCall++
		f.entered[CallAny]++
	}
	for _, i := range f.faults {
		if i.hit(what) && c.fault == nil {
			i.fired++
			f.fired++
			fault := i.Fault
			c.fault, c.err = &fault, fault.err(*c.record)
			c.record.Fault = fault.String()
		}
	}
	if len(f.calls) >= maxCalls {
		f.calls = append([]*CallRecord(nil), f.calls[maxCalls/2:]...)
	}
	f.calls = append(f.calls, c.record)
	f.broadcastLocked()
	return c
}

// broadcastLocked wakes the goroutines that wait for calls. The caller holds mu.
func (f *FaultyStorage) broadcastLocked() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// leave records the end of the call.
func (c *call) leave(tid storage.TID, err error) {
	c.f.mu.Lock()
	defer c.f.mu.Unlock()
	if tid != 0 {
		c.record.TID = tid
	}
	c.record.Done, c.record.Err = true, err
	c.f.broadcastLocked()
}

// kind returns the kind of the fault, or Observe if there is none.
func (c *call) kind() Kind {
	if c.fault == nil {
		return Observe
	}
	return c.fault.Kind
}

// before applies the fault before the call reaches the storage. It returns an error if the call
// must not proceed. canCorrupt is set if Corrupt applies to this call.
func (c *call) before(ctx context.Context, canCorrupt bool) error {
	if c.fault != nil {
		if err := c.wait(ctx); err != nil {
			return err
		}
		if c.fault.Hook != nil && c.fault.Kind != LoseReply {
			c.fault.Hook()
		}
	}
	switch k := c.kind(); {
	case k == Fail, k == Corrupt && !canCorrupt:
		return c.err
	case k == Corrupt && c.f.detectsDamage && c.record.Call.readsData():
		return fmt.Errorf("%w: %w", &storage.CorruptError{Storage: c.f.Name(), Offset: -1, Reason: "checksum mismatch"}, c.err)
	case k == Disconnect:
		c.f.CutOff()
		return c.err
	}
	return c.cutErr()
}

// wait waits for the fault's delay, and its release if it hangs.
func (c *call) wait(ctx context.Context) error {
	if c.fault.Delay > 0 {
		timer := time.NewTimer(c.fault.Delay)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-c.cut.Done():
			return c.cutErr()
		}
	}
	switch c.fault.Kind {
	case Hang:
		select {
		case <-c.release:
		case <-ctx.Done():
			return ctx.Err()
		case <-c.cut.Done():
			return c.cutErr()
		}
	case HangHard:
		<-c.release
	}
	return nil
}

// cutErr returns the error of a cut connection, nil if it is not cut.
func (c *call) cutErr() error {
	if c.cut.Err() != nil {
		return context.Cause(c.cut)
	}
	return nil
}

// after applies the fault after the storage has returned err.
func (c *call) after(err error) error {
	if c.kind() == LoseReply {
		if c.fault.Hook != nil {
			c.fault.Hook()
		}
		return c.err
	}
	if err != nil && c.cut.Err() != nil {
		return c.cutErr() // the call was interrupted
	}
	return err
}

// bounded returns a context that also ends when the connection is cut.
func (c *call) bounded(ctx context.Context) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.cut, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// do calls the wrapped storage, subject to the fault of c. corrupt, if not nil, falsifies the
// result for Corrupt.
func do[T any](ctx context.Context, c *call, inner func(context.Context) (T, error), corrupt func(T) T) (T, error) {
	result, err := invoke(ctx, c, inner, corrupt)
	c.leave(0, err)
	return result, err
}

func invoke[T any](ctx context.Context, c *call, inner func(context.Context) (T, error), corrupt func(T) T) (T, error) {
	var none T
	if err := c.before(ctx, corrupt != nil); err != nil {
		return none, err
	}
	inside, end := c.bounded(ctx)
	defer end()
	result, err := inner(inside)
	if err = c.after(err); err != nil {
		return none, err
	}
	if c.kind() == Corrupt {
		result = corrupt(result)
	}
	return result, nil
}
