package remote

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// txn is a transaction of a session. From its vote on it is registered with the session, which on
// revocation aborts it or awaits its finish. If a call is in progress at that time, the caller's
// goroutine does this when the call returns.
type txn struct {
	session    *session
	inner      storage.Txn
	registered bool // set by the first vote; used only by the caller
	voteCtx    callContext
	tid        storage.TID // 0 until it is known

	mu      sync.Mutex // guards the fields below; not held across calls of inner
	busy    int        // calls in progress
	revoked bool       // the session was revoked
	// wait awaits a started finish. err is its result if the session had to await it, and is set
	// before the session has settled.
	wait func(context.Context) error
	err  error
}

// These types add the optional interfaces of a transaction, which mirrors and servers detect by
// type assertion.
type (
	undoTxn       struct{ t *txn }
	blobTxn       struct{ t *txn }
	finishStarter struct{ t *txn }
	finishSender  struct{ t *txn }
)

// Begin implements storage.Storage.
func (s *session) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := s.revoked(); err != nil {
		return nil, err
	}
	if meta.Deferred {
		s.deferred.Store(true)
	}
	meta.Python2 = meta.Python2 || s.python2
	inner, err := s.storage.Begin(ctx, meta)
	if err != nil {
		return nil, s.checkError(ctx, err)
	}
	return (&txn{session: s, inner: inner, tid: meta.TID}).withCapabilities(), nil
}

// withCapabilities returns t with the optional interfaces of the backend's transaction.
func (t *txn) withCapabilities() storage.Txn {
	_, undo := t.inner.(storage.UndoTxn)
	_, blob := t.inner.(storage.BlobTxn)
	_, start := t.inner.(storage.FinishStarter)
	_, send := t.inner.(storage.FinishSender)
	u := undoTxn{t}
	b := blobTxn{t}
	st := finishStarter{t}
	se := finishSender{t}
	switch {
	case start && undo && blob:
		return struct {
			*txn
			undoTxn
			blobTxn
			finishStarter
		}{t, u, b, st}
	case start && undo:
		return struct {
			*txn
			undoTxn
			finishStarter
		}{t, u, st}
	case start && blob:
		return struct {
			*txn
			blobTxn
			finishStarter
		}{t, b, st}
	case start:
		return struct {
			*txn
			finishStarter
		}{t, st}
	case send && undo && blob:
		return struct {
			*txn
			undoTxn
			blobTxn
			finishSender
		}{t, u, b, se}
	case send && undo:
		return struct {
			*txn
			undoTxn
			finishSender
		}{t, u, se}
	case send && blob:
		return struct {
			*txn
			blobTxn
			finishSender
		}{t, b, se}
	case send:
		return struct {
			*txn
			finishSender
		}{t, se}
	case undo && blob:
		return struct {
			*txn
			undoTxn
			blobTxn
		}{t, u, b}
	case undo:
		return struct {
			*txn
			undoTxn
		}{t, u}
	case blob:
		return struct {
			*txn
			blobTxn
		}{t, b}
	}
	return t
}

// stage makes a call that only buffers a change.
func (t *txn) stage(ctx context.Context, call func() error) error {
	if err := t.enter(); err != nil {
		return err
	}
	defer t.leave(false)
	return t.session.checkError(ctx, call())
}

// Store implements storage.Txn.
func (t *txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	return t.stage(ctx, func() error { return t.inner.Store(ctx, oid, serial, data) })
}

// Delete implements storage.Txn.
func (t *txn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, func() error { return t.inner.Delete(ctx, oid, serial) })
}

// CheckCurrent implements storage.Txn.
func (t *txn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, func() error { return t.inner.CheckCurrent(ctx, oid, serial) })
}

// Restore implements storage.Txn.
func (t *txn) Restore(ctx context.Context, rec storage.Record) error {
	return t.stage(ctx, func() error { return t.inner.Restore(ctx, rec) })
}

// Undo implements storage.UndoTxn.
func (u undoTxn) Undo(ctx context.Context, tid storage.TID) error {
	return u.t.stage(ctx, func() error { return storage.Undo(ctx, u.t.inner, tid) })
}

// StoreBlob implements storage.BlobTxn.
func (b blobTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	return b.t.stage(ctx, func() error { return storage.StoreBlob(ctx, b.t.inner, oid, serial, data, blob) })
}

// enter begins a call, unless the session is revoked.
func (t *txn) enter() error {
	if err := t.session.revoked(); err != nil || !t.registered {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.revoked {
		return t.session.revoked()
	}
	t.busy++
	return nil
}

// leave ends a call. over reports that the transaction can have no further effect.
func (t *txn) leave(over bool) {
	if !t.registered {
		return
	}
	t.mu.Lock()
	t.busy--
	last := t.revoked && t.busy == 0
	t.mu.Unlock()
	if over {
		t.session.unregister(t)
	} else if last {
		t.conclude()
	}
}

// settle concludes the transaction of a revoked session, or leaves that to the call in progress.
func (t *txn) settle() {
	t.mu.Lock()
	t.revoked = true
	idle := t.busy == 0
	t.mu.Unlock()
	if idle {
		t.conclude()
	}
}

// conclude aborts the transaction or awaits its finish. The session is revoked and no call is in
// progress.
func (t *txn) conclude() {
	if t.wait == nil { // no other goroutine changes it any more
		_ = t.inner.Abort(context.Background()) // no effect if it has finished
	} else if t.err = t.wait(context.Background()); t.err != nil {
		t.session.failed.Store(true)
	}
	t.session.unregister(t)
}

// register makes settle wait for t. It fails if the session is revoked or draining.
func (s *session) register(t *txn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.revoked(); err != nil {
		return err
	}
	if s.draining.Load() {
		return storage.ErrClosed
	}
	s.modified = true
	s.writes.Add(1)
	s.txns[t] = struct{}{}
	return nil
}

// unregister is the inverse of register. It may be called repeatedly.
func (s *session) unregister(t *txn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.txns[t]; ok {
		delete(s.txns, t)
		s.writes.Done()
	}
}

// Vote implements storage.Txn.
func (t *txn) Vote(ctx context.Context) (storage.Vote, error) {
	if t.registered { // the backend refuses a second vote and keeps the first
		if err := t.enter(); err != nil {
			return storage.Vote{}, err
		}
		defer t.leave(false)
		return t.inner.Vote(ctx)
	}
	t.busy = 1
	if err := t.session.register(t); err != nil {
		_ = t.inner.Abort(context.WithoutCancel(ctx)) // releases the buffered changes
		return storage.Vote{}, err
	}
	t.registered = true
	t.voteCtx.Context, t.voteCtx.session = ctx, t.session
	defer t.voteCtx.end()
	vote, err := t.inner.Vote(&t.voteCtx)
	if err == nil {
		t.tid = cmp.Or(vote.TID, t.tid)
		if err = t.session.checkPredecessor(vote); err != nil {
			err = errors.Join(err, t.inner.Abort(context.WithoutCancel(ctx)))
		}
	}
	t.leave(err != nil)
	if err == nil {
		return vote, t.session.revoked() // a revoked session aborts the transaction
	}
	if errors.Is(err, heal.ErrAwaitsRepair) { // a leader on another host gets only the exception
		return vote, errors.Join(heal.ErrAwaitsRepair, zeowire.NewException(zeowire.ClassAwaitsRepair, zeowire.Text(err.Error())))
	}
	return vote, t.session.checkError(ctx, err)
}

// Batchable implements logcopy.BatchTxn.
func (t *txn) Batchable() bool {
	inner, ok := t.inner.(logcopy.BatchTxn)
	return ok && !t.registered && inner.Batchable()
}

func (t *txn) unwrap() *txn { return t }

// CommitBatch implements logcopy.BatchTxn. The session does not settle before it returns, and a batch
// that votes in a revoked session is aborted.
func (t *txn) CommitBatch(ctx context.Context, txns []storage.Txn, voted func(storage.Vote) error) error {
	s, inner := t.session, make([]storage.Txn, len(txns))
	whole := &txn{session: s, inner: t.inner, registered: true, busy: 1} // stands for the batch
	for i := range txns {
		part, ok := txns[i].(interface{ unwrap() *txn })
		if !ok || part.unwrap().session != s {
			return &storage.InvalidError{Op: "vote", Reason: "a transaction of the batch belongs to another session"}
		}
		inner[i], whole.tid = part.unwrap().inner, part.unwrap().tid
	}
	if err := s.register(whole); err != nil {
		return err
	}
	defer whole.leave(true)
	whole.voteCtx.Context, whole.voteCtx.session = ctx, s
	defer whole.voteCtx.end()
	var refused error
	err := t.inner.(logcopy.BatchTxn).CommitBatch(&whole.voteCtx, inner, func(vote storage.Vote) error {
		if err := s.checkPredecessor(vote); err != nil {
			return err
		}
		if refused = cmp.Or(s.revoked(), voted(vote)); refused == nil {
			s.noteFinish(whole)
		}
		return refused
	})
	if refused != nil { // no fault of the backend
		return refused
	}
	if errtype.Is[*storage.OutcomeUnknownError](err) {
		whole.finished(err)
	}
	return s.checkError(ctx, err)
}

// Finish implements storage.Txn. The session does not settle before it returns.
func (t *txn) Finish(ctx context.Context) (storage.TID, error) {
	if err := t.enter(); err != nil {
		return 0, err
	}
	t.session.noteFinish(t)
	tid, err := t.inner.Finish(ctx)
	t.leave(t.finished(err))
	return tid, err
}

// finished reports whether a finish that returned err has ended the transaction.
func (t *txn) finished(err error) bool {
	if _, early := errors.AsType[*storage.TxnStateError](err); early {
		return false
	}
	if err != nil {
		t.session.failed.Store(true) // the write may still be pending; closing the backend awaits it
	}
	return true
}

// StartFinish implements storage.FinishStarter.
func (s finishStarter) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return s.t.startFinish(ctx, s.t.inner.(storage.FinishStarter).StartFinish)
}

// SendFinish implements storage.FinishSender.
func (s finishSender) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	return s.t.startFinish(ctx, s.t.inner.(storage.FinishSender).SendFinish)
}

// startFinish starts a finish that is awaited later, by the caller or else by the revoked session.
func (t *txn) startFinish(ctx context.Context, finish func(context.Context) (func(context.Context) error, error)) (func(context.Context) error, error) {
	if err := t.enter(); err != nil {
		return nil, err
	}
	t.session.noteFinish(t)
	wait, err := finish(ctx)
	if err != nil {
		t.leave(t.finished(err))
		return nil, err
	}
	t.mu.Lock()
	t.wait = wait
	t.mu.Unlock()
	t.leave(false)
	return t.await, nil
}

// await waits for a started finish.
func (t *txn) await(ctx context.Context) error {
	t.mu.Lock()
	revoked := t.revoked
	if !revoked {
		t.busy++
	}
	t.mu.Unlock()
	if revoked { // the session awaits it
		if err := t.session.await(ctx); err != nil {
			return err
		}
		return t.err
	}
	err := t.wait(ctx)
	t.leave(t.finished(err))
	return err
}

// Abort implements storage.Txn.
func (t *txn) Abort(ctx context.Context) error {
	if !t.registered {
		return t.inner.Abort(ctx)
	}
	t.mu.Lock()
	other := t.revoked || t.wait != nil // the session concludes it, or it is finishing
	if !other {
		t.busy++
	}
	t.mu.Unlock()
	if other {
		return nil
	}
	err := t.inner.Abort(ctx)
	t.leave(true)
	return t.session.checkError(ctx, err)
}
