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

// session is a member as one leader has it: a storage that ends with the leader's term, or when the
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
type session struct {
	storage      raidstorage.Storage
	term         uint64
	remote       bool            // its loads may wait for somebody else
	prevalidated bool            // its transactions may use the room that is kept for those, though they do not say so; likewise
	python2      bool            // its transactions are of Python 2, though they do not say so; not changed once it is used
	ctx          context.Context // ends with the view; the cause is what callers get
	stop         context.CancelCauseFunc
	owner        *sync.WaitGroup
	failed       atomic.Bool   // the member must be opened anew
	draining     atomic.Bool   // the host is shutting down: new votes are refused
	redialing    atomic.Bool   // its leader asks for it again, which is no sign of a fault
	settled      chan struct{} // closed when nothing can take effect any more, and all is durable
	reads        atomic.Int32  // questions that are not answered yet, but loads from a local member

	deferred atomic.Bool // there was a transaction that Finish need not have made durable

	pipelined  bool          // see view_overlap.go; not changed once it is used
	lastFinish atomic.Uint64 // the tid of the last one that began to finish; 0: not known

	mu        sync.Mutex             // guards the fields below
	modified  bool                   // whether it was to change something
	txns      map[*txn]struct{}      // may hold the commit lock, or be finishing
	resources map[*resource]struct{} // what has to be given back
	writes    sync.WaitGroup         // those enlisted, and other changes under way; added to before the view has ended
}

// resource is something that belongs to a view until it is given back.
type resource struct{ release func(context.Context) error }

// newSession returns a view. owner waits for its end.
func newSession(owner *sync.WaitGroup, s raidstorage.Storage, term uint64) *session {
	v := &session{
		storage: s, term: term, owner: owner, settled: make(chan struct{}),
		remote: raidstorage.Supports(s, reflect.TypeFor[raidstorage.Remote]()),
		txns:   make(map[*txn]struct{}), resources: make(map[*resource]struct{}),
	}
	v.ctx, v.stop = context.WithCancelCause(context.Background())
	return v
}

// asStorage returns the view as a storage. Mirrors and servers look at its type to find out whether
// it starts loads.
func (v *session) asStorage() raidstorage.Storage {
	if starter, ok := v.storage.(raidstorage.LoadStarter); ok {
		return &loadStarterSession{v, starter}
	}
	return v
}

// revoke refuses all that comes from now on, and interrupts what is under way. It does not wait. The
// first reason counts.
func (v *session) revoke(reason error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() == nil {
		v.stop(reason)
		v.owner.Go(v.settle)
	}
}

// settle waits until nothing of the view can take effect any more.
func (v *session) settle() {
	v.mu.Lock() // whoever has seen that the view had not ended has enlisted by now
	enlisted := make([]*txn, 0, len(v.txns))
	for t := range v.txns {
		enlisted = append(enlisted, t)
	}
	v.mu.Unlock()
	for _, t := range enlisted {
		t.settle()
	}
	v.writes.Wait()
	v.flush()
	close(v.settled)
	v.mu.Lock()
	left := v.resources
	v.resources = nil
	v.mu.Unlock()
	for l := range left {
		_ = l.release(context.Background()) // it had no effect, and will have none
	}
}

// flush makes durable what was deferred: the next leader finds it, and counts on it.
func (v *session) flush() {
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

func (v *session) isSettled() bool {
	select {
	case <-v.settled:
		return true
	default:
		return false
	}
}

// await waits until the view is settled.
func (v *session) await(ctx context.Context) error {
	select {
	case <-v.settled:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unused tells whether the leader gave the member up before it changed anything, with all that it
// had asked for answered: most likely it did not get the member in the time that it had.
func (v *session) unused() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.modified && v.reads.Load() == 0
}

// Close implements raidstorage.Storage. It ends the view, and not the member.
func (v *session) Close() error {
	v.revoke(raidstorage.ErrClosed)
	<-v.settled
	return nil
}

// revoked returns why the view has ended, nil if it has not.
func (v *session) revoked() error {
	if v.ctx.Err() == nil {
		return nil
	}
	return context.Cause(v.ctx)
}

// checkError returns the error of a call of the member as the leader is to see it: who was
// interrupted learns why. It notes whether the member has failed.
func (v *session) checkError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		if reason := v.revoked(); reason != nil {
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

// track has the view give something back when it has ended. What is returned does so at once, if
// that has not been done yet. False: the view has ended.
func (v *session) track(giveBack func(context.Context) error) (done func(context.Context) error, held bool) {
	l := &resource{giveBack}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() != nil {
		return nil, false
	}
	v.resources[l] = struct{}{}
	return func(ctx context.Context) error {
		v.mu.Lock()
		_, mine := v.resources[l]
		delete(v.resources, l)
		v.mu.Unlock()
		if !mine {
			return nil
		}
		return giveBack(ctx)
	}, true
}

// callContext is the context of a call that ends with the view, too. It costs next to nothing unless
// somebody waits on it, which files do only where others hold them up.
type callContext struct {
	context.Context // the caller's
	session         *session
	write           bool // whoever ends the view waits for the call

	mu     sync.Mutex      // guards the fields below
	merged context.Context // nil: nobody waits
	cancel func()
}

// beginRead begins a call that changes nothing.
func (v *session) beginRead(ctx context.Context) (*callContext, error) {
	if err := v.revoked(); err != nil {
		return nil, err
	}
	return &callContext{Context: ctx, session: v}, nil
}

// beginWrite begins one that may change something.
func (v *session) beginWrite(ctx context.Context) (*callContext, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.revoked(); err != nil {
		return nil, err
	}
	v.modified = true
	v.writes.Add(1)
	return &callContext{Context: ctx, session: v, write: true}, nil
}

// end ends the call.
func (b *callContext) end() {
	b.mu.Lock()
	cancel := b.cancel
	b.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	if b.write {
		b.session.writes.Done()
	}
}

// Done implements context.Context.
func (b *callContext) Done() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.merged == nil {
		real, cancel := context.WithCancel(b.Context)
		stop := context.AfterFunc(b.session.ctx, cancel)
		b.merged, b.cancel = real, func() {
			stop()
			cancel()
		}
	}
	return b.merged.Done()
}

// Err implements context.Context.
func (b *callContext) Err() error {
	b.mu.Lock()
	real := b.merged
	b.mu.Unlock()
	switch {
	case real != nil:
		return real.Err()
	case b.session.ctx.Err() != nil:
		return context.Canceled
	}
	return b.Context.Err()
}

// Name implements raidstorage.Storage.
func (v *session) Name() string { return v.storage.Name() }

// LoadBefore implements raidstorage.Storage.
func (v *session) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	if v.remote {
		return read(ctx, v, func(ctx context.Context) (raidstorage.Revision, error) { return v.storage.LoadBefore(ctx, oid, before) })
	}
	if err := v.revoked(); err != nil {
		return raidstorage.Revision{}, err
	}
	rev, err := v.storage.LoadBefore(ctx, oid, before)
	if err != nil {
		err = v.checkError(ctx, err)
	}
	return rev, err
}

// LastTID implements raidstorage.Storage.
func (v *session) LastTID(ctx context.Context) (raidstorage.TID, error) {
	return read(ctx, v, v.storage.LastTID)
}

// NewOIDs implements raidstorage.Storage.
func (v *session) NewOIDs(ctx context.Context, n int) ([]raidstorage.OID, error) {
	return read(ctx, v, func(ctx context.Context) ([]raidstorage.OID, error) { return v.storage.NewOIDs(ctx, n) })
}

// Iterate implements raidstorage.Storage.
func (v *session) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return iterate(ctx, v, func(ctx context.Context) iter.Seq2[*raidstorage.Transaction, error] {
		return v.storage.Iterate(ctx, from, through)
	})
}

// read makes a call that changes nothing.
func read[T any](ctx context.Context, v *session, call func(context.Context) (T, error)) (T, error) {
	var none T
	b, err := v.beginRead(ctx)
	if err != nil {
		return none, err
	}
	defer b.end()
	v.reads.Add(1)
	defer v.reads.Add(-1)
	answer, err := call(b)
	return answer, v.checkError(ctx, err)
}

// write makes one that may change something.
func write[T any](ctx context.Context, v *session, call func(context.Context) (T, error)) (T, error) {
	var none T
	b, err := v.beginWrite(ctx)
	if err != nil {
		return none, err
	}
	defer b.end()
	answer, err := call(b)
	return answer, v.checkError(ctx, err)
}

// iterate passes on an iteration.
func iterate[T any](ctx context.Context, v *session, iterate func(context.Context) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		b, err := v.beginRead(ctx)
		if err != nil {
			var none T
			yield(none, err)
			return
		}
		defer b.end()
		v.reads.Add(1)
		defer v.reads.Add(-1)
		for item, err := range withProgress(ctx, iterate(b)) {
			if !yield(item, v.checkError(ctx, err)) {
				return
			}
		}
	}
}

// withProgress has an iteration over a member be a sign of progress, for a start that reads whole logs.
func withProgress[T any](ctx context.Context, all iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range all {
			raidstorage.StillOpening(ctx)
			if !yield(item, err) {
				return
			}
		}
	}
}
