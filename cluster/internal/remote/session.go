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

// session is one leader's access to a backend. It is a storage that is revoked when a later session
// starts or the leader closes it. The backend stays open.
//
// A revoked session has settled once none of its requests can take effect any more:
//
//   - Voted transactions are aborted, unless they have begun to finish. Finishes are awaited,
//     including those that the leader started and does not wait for.
//   - Other writes are cancelled and awaited. A pack that is switching files runs to its end.
//
// A transaction that has not voted has had no effect, and can no longer vote. Reads are not
// awaited, and cost only a check of the session's context.
type session struct {
	storage      raidstorage.Storage
	term         uint64
	remote       bool            // loads may block on the network
	prevalidated bool            // sets Meta.Foretold, which ZEO does not carry; fixed before first use
	python2      bool            // sets Meta.Python2, which ZEO does not carry; fixed before first use
	ctx          context.Context // cancelled by revoke; callers get its cause
	stop         context.CancelCauseFunc
	owner        *sync.WaitGroup
	failed       atomic.Bool   // the backend must be reopened
	draining     atomic.Bool   // the host is shutting down: new votes are refused
	redialing    atomic.Bool   // the leader will redial, which does not indicate a fault
	settled      chan struct{} // closed when nothing can take effect any more and all is durable
	reads        atomic.Int32  // reads in progress, except for loads from a local backend

	deferred atomic.Bool // a transaction has used Meta.Deferred, and may not be durable

	pipelined  bool          // see session_pipeline.go; fixed before first use
	lastFinish atomic.Uint64 // the tid of the last transaction that began to finish; 0 if unknown

	mu        sync.Mutex             // guards the fields below
	modified  bool                   // a vote or another write was attempted
	txns      map[*txn]struct{}      // transactions that may hold the commit lock or be finishing
	resources map[*resource]struct{} // released after the session has settled
	writes    sync.WaitGroup         // txns and other writes in progress; not added to once revoked
}

// resource is something that a session must release, such as a staged pack or a subscription.
type resource struct{ release func(context.Context) error }

// newSession returns a session on a backend. owner waits for it to settle once it is revoked.
func newSession(owner *sync.WaitGroup, s raidstorage.Storage, term uint64) *session {
	v := &session{
		storage: s, term: term, owner: owner, settled: make(chan struct{}),
		remote: raidstorage.Supports(s, reflect.TypeFor[raidstorage.Remote]()),
		txns:   make(map[*txn]struct{}), resources: make(map[*resource]struct{}),
	}
	v.ctx, v.stop = context.WithCancelCause(context.Background())
	return v
}

// asStorage returns the session as a storage that is a LoadStarter only if the backend is one,
// because mirrors and servers detect that by type assertion.
func (v *session) asStorage() raidstorage.Storage {
	if starter, ok := v.storage.(raidstorage.LoadStarter); ok {
		return &loadStarterSession{v, starter}
	}
	return v
}

// revoke refuses all further requests with reason, and cancels those in progress. It does not wait.
// Only the first call has an effect.
func (v *session) revoke(reason error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() == nil {
		v.stop(reason)
		v.owner.Go(v.settle)
	}
}

// settle waits until no request of the revoked session can take effect, and then releases its
// resources.
func (v *session) settle() {
	v.mu.Lock() // every vote that saw the session valid has registered by now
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
		_ = l.release(context.Background()) // staged work has no effect either way
	}
}

// flush makes deferred transactions durable, because the next leader relies on the log that it
// finds.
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

// await waits until the session has settled.
func (v *session) await(ctx context.Context) error {
	select {
	case <-v.settled:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unused reports whether the session has attempted no write and has no read pending. A leader that
// abandons such a session has most likely timed out while the backend was opening.
func (v *session) unused() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return !v.modified && v.reads.Load() == 0
}

// Close implements raidstorage.Storage. It revokes the session and leaves the backend open.
func (v *session) Close() error {
	v.revoke(raidstorage.ErrClosed)
	<-v.settled
	return nil
}

// revoked returns why the session was revoked, or nil if it is valid.
func (v *session) revoked() error {
	if v.ctx.Err() == nil {
		return nil
	}
	return context.Cause(v.ctx)
}

// checkError returns the error that the leader gets for err from the backend: a call that revoke
// has cancelled returns the reason. If err is a failure, checkError marks the backend for
// reopening.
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
	_, damaged := errors.AsType[*raidstorage.CorruptError](err) // reopening does not repair a record
	if ctx.Err() == nil && !damaged && (class == raidstorage.ClassFailure || class == raidstorage.ClassUnknown) {
		v.failed.Store(true)
	}
	return err
}

// track makes the session call release after it has settled. The returned function releases early;
// release runs only once. If the session is revoked already, track releases at once and returns the
// reason.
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

// callContext is the context of a call, which is also cancelled when the session is revoked. It
// merges the two contexts only when Done is called, which a file backend does only under
// contention.
type callContext struct {
	context.Context // the caller's
	session         *session
	write           bool // settle waits for the call

	mu     sync.Mutex      // guards the fields below
	merged context.Context // nil until Done is called
	cancel func()
}

// beginRead begins a call that does not modify the backend.
func (v *session) beginRead(ctx context.Context) (*callContext, error) {
	if err := v.revoked(); err != nil {
		return nil, err
	}
	return &callContext{Context: ctx, session: v}, nil
}

// beginWrite begins a call that may modify the backend.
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

// end must be called when the call has returned.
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

// read makes a call that does not modify the backend.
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

// write makes a call that may modify the backend.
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

// iterate is read for an iteration.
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

// withProgress reports each item of an iteration as progress, so that a takeover that reads whole
// logs is not considered stalled.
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
