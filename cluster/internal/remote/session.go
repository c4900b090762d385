package remote

import (
	"context"
	"errors"
	"iter"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage"
)

// view is a member as one leader has it: a storage that ends with the leader's term, or when the
// leader closes it. The member goes on.
//
// Reads cost a look at the view's context more than those of the member. Whoever ends a view
// waits for all that may change something:
//
//	transactions   from the vote on: those that have not begun to finish are aborted, finishes
//	               are waited for, also those that were started and that nobody waits for
//	other changes  they are interrupted, and waited for: a pack that switches files goes on
//
// A transaction that has not voted has no effect, and will not be able to vote.
type view struct {
	storage  raidstorage.Storage
	term     uint64
	remote   bool            // its loads may wait for somebody else
	foretold bool            // its transactions may use the room that is kept for those, though they do not say so; likewise
	python2  bool            // its transactions are of Python 2, though they do not say so; not changed once it is used
	ctx      context.Context // ends with the view; the cause is what callers get
	stop     context.CancelCauseFunc
	owner    *sync.WaitGroup
	failed   atomic.Bool   // the member must be opened anew
	draining atomic.Bool   // the host is shutting down: new votes are refused
	renewed  atomic.Bool   // its leader asks for it again, which is no sign of a fault
	settled  chan struct{} // closed when nothing can take effect any more, and all is durable
	asking   atomic.Int32  // questions that are not answered yet, but loads from a local member

	deferred atomic.Bool // there was a transaction that Finish need not have made durable

	overlaps bool          // see view_overlap.go; not changed once it is used
	finished atomic.Uint64 // the tid of the last one that began to finish; 0: not known

	mu       sync.Mutex             // guards the fields below
	changed  bool                   // whether it was to change something
	enlisted map[*txn]struct{}      // may hold the commit lock, or be finishing
	left     map[*leftover]struct{} // what has to be given back
	begun    sync.WaitGroup         // those enlisted, and other changes under way; added to before the view has ended
}

// leftover is something that belongs to a view until it is given back.
type leftover struct{ giveBack func(context.Context) error }

// newView returns a view. owner waits for its end.
func newView(owner *sync.WaitGroup, s raidstorage.Storage, term uint64) *view {
	v := &view{
		storage: s, term: term, owner: owner, settled: make(chan struct{}),
		remote:   raidstorage.Supports(s, reflect.TypeFor[raidstorage.Remote]()),
		enlisted: make(map[*txn]struct{}), left: make(map[*leftover]struct{}),
	}
	v.ctx, v.stop = context.WithCancelCause(context.Background())
	return v
}

// lent returns the view as a storage. Mirrors and servers look at its type to find out whether
// it starts loads.
func (v *view) lent() raidstorage.Storage {
	if starter, ok := v.storage.(raidstorage.LoadStarter); ok {
		return &startingView{v, starter}
	}
	return v
}

// end refuses all that comes from now on, and interrupts what is under way. It does not wait. The
// first reason counts.
func (v *view) end(reason error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() == nil {
		v.stop(reason)
		v.owner.Go(v.settle)
	}
}

// settle waits until nothing of the view can take effect any more.
func (v *view) settle() {
	v.mu.Lock() // whoever has seen that the view had not ended has enlisted by now
	enlisted := make([]*txn, 0, len(v.enlisted))
	for t := range v.enlisted {
		enlisted = append(enlisted, t)
	}
	v.mu.Unlock()
	for _, t := range enlisted {
		t.settle()
	}
	v.begun.Wait()
	v.flush()
	close(v.settled)
	v.mu.Lock()
	left := v.left
	v.left = nil
	v.mu.Unlock()
	for l := range left {
		_ = l.giveBack(context.Background()) // it had no effect, and will have none
	}
}

// flush makes durable what was deferred: the next leader finds it, and counts on it.
func (v *view) flush() {
	if !v.deferred.Load() {
		return
	}
	f, err := raidstorage.Can[raidstorage.Flusher](v.storage)
	if err == nil {
		err = f.Flush(context.Background())
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		v.failed.Store(true)
	}
}

func (v *view) isSettled() bool {
	select {
	case <-v.settled:
		return true
	default:
		return false
	}
}

// await waits until the view is settled.
func (v *view) await(ctx context.Context) error {
	select {
	case <-v.settled:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// onlyLooked tells whether the leader gave the member up before it changed anything, with all that it
// had asked for answered: most likely it did not get the member in the time that it had.
func (v *view) onlyLooked() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.changed && v.asking.Load() == 0
}

// Close implements raidstorage.Storage. It ends the view, and not the member.
func (v *view) Close() error {
	v.end(raidstorage.ErrClosed)
	<-v.settled
	return nil
}

// refusal returns why the view has ended, nil if it has not.
func (v *view) refusal() error {
	if v.ctx.Err() == nil {
		return nil
	}
	return context.Cause(v.ctx)
}

// explain returns the error of a call of the member as the leader is to see it: who was
// interrupted learns why. It notes whether the member has failed.
func (v *view) explain(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		if reason := v.refusal(); reason != nil {
			return reason
		}
	}
	class := raidstorage.Classify(err)
	_, damaged := errors.AsType[*raidstorage.CorruptError](err) // a record, which stays so
	if ctx.Err() == nil && !damaged && (class == raidstorage.ClassFailure || class == raidstorage.ClassUnknown) {
		v.failed.Store(true)
	}
	return err
}

// hold has the view give something back when it has ended. What is returned does so at once, if
// that has not been done yet. False: the view has ended.
func (v *view) hold(giveBack func(context.Context) error) (done func(context.Context) error, held bool) {
	l := &leftover{giveBack}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() != nil {
		return nil, false
	}
	v.left[l] = struct{}{}
	return func(ctx context.Context) error {
		v.mu.Lock()
		_, mine := v.left[l]
		delete(v.left, l)
		v.mu.Unlock()
		if !mine {
			return nil
		}
		return giveBack(ctx)
	}, true
}

// bounded is the context of a call that ends with the view, too. It costs next to nothing unless
// somebody waits on it, which files do only where others hold them up.
type bounded struct {
	context.Context // the caller's
	v               *view
	change          bool // whoever ends the view waits for the call

	mu     sync.Mutex      // guards the fields below
	real   context.Context // nil: nobody waits
	cancel func()
}

// reading begins a call that changes nothing.
func (v *view) reading(ctx context.Context) (*bounded, error) {
	if err := v.refusal(); err != nil {
		return nil, err
	}
	return &bounded{Context: ctx, v: v}, nil
}

// changing begins one that may change something.
func (v *view) changing(ctx context.Context) (*bounded, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.refusal(); err != nil {
		return nil, err
	}
	v.changed = true
	v.begun.Add(1)
	return &bounded{Context: ctx, v: v, change: true}, nil
}

// end ends the call.
func (b *bounded) end() {
	b.mu.Lock()
	cancel := b.cancel
	b.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	if b.change {
		b.v.begun.Done()
	}
}

// Done implements context.Context.
func (b *bounded) Done() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.real == nil {
		real, cancel := context.WithCancel(b.Context)
		stop := context.AfterFunc(b.v.ctx, cancel)
		b.real, b.cancel = real, func() {
			stop()
			cancel()
		}
	}
	return b.real.Done()
}

// Err implements context.Context.
func (b *bounded) Err() error {
	b.mu.Lock()
	real := b.real
	b.mu.Unlock()
	switch {
	case real != nil:
		return real.Err()
	case b.v.ctx.Err() != nil:
		return context.Canceled
	}
	return b.Context.Err()
}

// Name implements raidstorage.Storage.
func (v *view) Name() string { return v.storage.Name() }

// LoadBefore implements raidstorage.Storage.
func (v *view) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	if v.remote {
		return ask(ctx, v, func(ctx context.Context) (raidstorage.Revision, error) { return v.storage.LoadBefore(ctx, oid, before) })
	}
	if err := v.refusal(); err != nil {
		return raidstorage.Revision{}, err
	}
	rev, err := v.storage.LoadBefore(ctx, oid, before)
	if err != nil {
		err = v.explain(ctx, err)
	}
	return rev, err
}

// LastTID implements raidstorage.Storage.
func (v *view) LastTID(ctx context.Context) (raidstorage.TID, error) {
	return ask(ctx, v, v.storage.LastTID)
}

// NewOIDs implements raidstorage.Storage.
func (v *view) NewOIDs(ctx context.Context, n int) ([]raidstorage.OID, error) {
	return ask(ctx, v, func(ctx context.Context) ([]raidstorage.OID, error) { return v.storage.NewOIDs(ctx, n) })
}

// Iterate implements raidstorage.Storage.
func (v *view) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return sequence(ctx, v, func(ctx context.Context) iter.Seq2[*raidstorage.Transaction, error] {
		return v.storage.Iterate(ctx, from, through)
	})
}

// ask makes a call that changes nothing.
func ask[T any](ctx context.Context, v *view, call func(context.Context) (T, error)) (T, error) {
	var none T
	b, err := v.reading(ctx)
	if err != nil {
		return none, err
	}
	defer b.end()
	v.asking.Add(1)
	defer v.asking.Add(-1)
	answer, err := call(b)
	return answer, v.explain(ctx, err)
}

// change makes one that may change something.
func change[T any](ctx context.Context, v *view, call func(context.Context) (T, error)) (T, error) {
	var none T
	b, err := v.changing(ctx)
	if err != nil {
		return none, err
	}
	defer b.end()
	answer, err := call(b)
	return answer, v.explain(ctx, err)
}

// sequence passes on an iteration.
func sequence[T any](ctx context.Context, v *view, iterate func(context.Context) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		b, err := v.reading(ctx)
		if err != nil {
			var none T
			yield(none, err)
			return
		}
		defer b.end()
		v.asking.Add(1)
		defer v.asking.Add(-1)
		for item, err := range telling(ctx, iterate(b)) {
			if !yield(item, v.explain(ctx, err)) {
				return
			}
		}
	}
}

// telling has an iteration over a member be a sign of progress, for a start that reads whole logs.
func telling[T any](ctx context.Context, all iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range all {
			raidstorage.StillOpening(ctx)
			if !yield(item, err) {
				return
			}
		}
	}
}
