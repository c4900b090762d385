package storagetest

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/storage"
)

// faultyTxn is a transaction of a FaultyStorage. When the connection is cut, a goroutine other than
// its owner may abort the inner transaction.
type faultyTxn struct {
	f     *FaultyStorage
	inner storage.Txn
	cut   context.Context // the connection on which it began
	slot  chan struct{}   // one slot, held across calls of inner, which is not safe for concurrent use
	lost  bool            // guarded by slot: aborted because of the cut
}

// These types add the optional methods of the inner transaction, because storage.Undo,
// storage.StoreBlob and mirrors detect them by type assertion.
type (
	undoTxn          struct{ *faultyTxn }
	blobTxn          struct{ *faultyTxn }
	undoBlobTxn      struct{ undoTxn }
	startTxn         struct{ *faultyTxn }
	startUndoTxn     struct{ undoTxn }
	startBlobTxn     struct{ blobTxn }
	startUndoBlobTxn struct{ undoBlobTxn }
	sendTxn          struct{ *faultyTxn }
	sendUndoTxn      struct{ undoTxn }
	sendBlobTxn      struct{ blobTxn }
	sendUndoBlobTxn  struct{ undoBlobTxn }
)

var (
	_ storage.UndoTxn = undoTxn{}
	_ storage.BlobTxn = blobTxn{}
	_ storage.UndoTxn = undoBlobTxn{}
	_ storage.BlobTxn = undoBlobTxn{}

	_ storage.FinishStarter = startTxn{}
	_ storage.FinishStarter = startUndoTxn{}
	_ storage.FinishStarter = startBlobTxn{}
	_ storage.FinishStarter = startUndoBlobTxn{}

	_ storage.FinishSender = sendTxn{}
	_ storage.FinishSender = sendUndoTxn{}
	_ storage.FinishSender = sendBlobTxn{}
	_ storage.FinishSender = sendUndoBlobTxn{}
)

// Begin calls the wrapped storage, subject to faults for [CallBegin].
func (f *FaultyStorage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	c := f.enter(CallBegin, 0, meta.TID, nil)
	inner, err := invoke(ctx, c, func(ctx context.Context) (storage.Txn, error) {
		inner, err := f.inner.Begin(ctx, meta)
		if err == nil && c.kind() == LoseReply {
			err = inner.Abort(context.WithoutCancel(ctx)) // the caller never receives it
		}
		return inner, err
	}, nil)
	c.leave(0, err)
	if err != nil {
		return nil, err
	}
	t := &faultyTxn{f: f, inner: inner, cut: c.cut, slot: make(chan struct{}, 1)}
	f.mu.Lock()
	f.open[t] = struct{}{}
	f.mu.Unlock()
	t.abortIfCut() // CutOff may not have seen it yet
	_, undo := inner.(storage.UndoTxn)
	_, blob := inner.(storage.BlobTxn)
	_, start := inner.(storage.FinishStarter)
	_, send := inner.(storage.FinishSender)
	switch {
	case start && undo && blob:
		return startUndoBlobTxn{undoBlobTxn{undoTxn{t}}}, nil
	case start && undo:
		return startUndoTxn{undoTxn{t}}, nil
	case start && blob:
		return startBlobTxn{blobTxn{t}}, nil
	case start:
		return startTxn{t}, nil
	case send && undo && blob:
		return sendUndoBlobTxn{undoBlobTxn{undoTxn{t}}}, nil
	case send && undo:
		return sendUndoTxn{undoTxn{t}}, nil
	case send && blob:
		return sendBlobTxn{blobTxn{t}}, nil
	case send:
		return sendTxn{t}, nil
	case undo && blob:
		return undoBlobTxn{undoTxn{t}}, nil
	case undo:
		return undoTxn{t}, nil
	case blob:
		return blobTxn{t}, nil
	}
	return t, nil
}

// abortIfIdle aborts the inner transaction after a cut. If a call is in progress, the caller aborts
// it afterwards instead.
func (t *faultyTxn) abortIfIdle() {
	select {
	case t.slot <- struct{}{}:
	default:
		return
	}
	defer func() { <-t.slot }()
	t.abandonLocked()
}

func (t *faultyTxn) abortIfCut() {
	if t.cut.Err() != nil {
		t.abortIfIdle()
	}
}

// abandonLocked aborts the inner transaction permanently. The caller holds slot.
func (t *faultyTxn) abandonLocked() {
	if !t.lost {
		t.lost = true
		_ = t.inner.Abort(context.Background()) // there is no caller to report an error to
	}
	t.forget()
}

func (t *faultyTxn) forget() {
	t.f.mu.Lock()
	defer t.f.mu.Unlock()
	delete(t.f.open, t)
}

// exclusively calls the inner transaction with slot held. The wait is short, because CutOff holds
// slot only to abort.
func (t *faultyTxn) exclusively(c *call, inner func() error) error {
	t.slot <- struct{}{}
	err := c.cutErr()
	if err == nil {
		err = inner()
	}
	<-t.slot
	t.abortIfCut() // CutOff skips a transaction whose slot is held
	return err
}

// end abandons the inner transaction because a fault ended this one.
func (t *faultyTxn) end() {
	t.slot <- struct{}{}
	t.abandonLocked()
	<-t.slot
}

// stage intercepts a call that stages a change.
func (t *faultyTxn) stage(ctx context.Context, what Call, oid storage.OID, tid storage.TID, inner func(context.Context) error) error {
	c := t.f.enter(what, oid, tid, t.cut)
	_, err := do(ctx, c, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, t.exclusively(c, func() error { return inner(ctx) })
	}, nil)
	return err
}

// Store is subject to faults for CallStore.
func (t *faultyTxn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	return t.stage(ctx, CallStore, oid, serial, func(ctx context.Context) error {
		return t.inner.Store(ctx, oid, serial, data)
	})
}

// Delete is subject to faults for CallDelete.
func (t *faultyTxn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, CallDelete, oid, serial, func(ctx context.Context) error {
		return t.inner.Delete(ctx, oid, serial)
	})
}

// CheckCurrent is subject to faults for CallCheckCurrent.
func (t *faultyTxn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, CallCheckCurrent, oid, serial, func(ctx context.Context) error {
		return t.inner.CheckCurrent(ctx, oid, serial)
	})
}

// Restore is subject to faults for CallRestore.
func (t *faultyTxn) Restore(ctx context.Context, rec storage.Record) error {
	return t.stage(ctx, CallRestore, rec.OID, rec.TID, func(ctx context.Context) error {
		return t.inner.Restore(ctx, rec)
	})
}

// Undo is subject to faults for CallUndo.
func (t undoTxn) Undo(ctx context.Context, tid storage.TID) error {
	return t.stage(ctx, CallUndo, 0, tid, func(ctx context.Context) error {
		return storage.Undo(ctx, t.inner, tid)
	})
}

// StoreBlob is subject to faults for CallStoreBlob.
func (t blobTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	return t.stage(ctx, CallStoreBlob, oid, serial, func(ctx context.Context) error {
		return storage.StoreBlob(ctx, t.inner, oid, serial, data, blob)
	})
}

// StoreBlob is subject to faults for CallStoreBlob.
func (t undoBlobTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	return blobTxn{t.faultyTxn}.StoreBlob(ctx, oid, serial, data, blob)
}

// Vote is subject to faults for CallVote. An injected failure, including a lost reply, ends the
// transaction and releases the lock, as the contract requires of a failed vote.
func (t *faultyTxn) Vote(ctx context.Context) (storage.Vote, error) {
	c := t.f.enter(CallVote, 0, 0, t.cut)
	vote, err := invoke(ctx, c, func(ctx context.Context) (vote storage.Vote, err error) {
		err = t.exclusively(c, func() error { vote, err = t.inner.Vote(ctx); return err })
		return vote, err
	}, func(vote storage.Vote) storage.Vote {
		vote.Last++
		return vote
	})
	if err != nil && !isTxnStateError(err) {
		t.end()
	}
	c.leave(0, err)
	return vote, err
}

// Finish is subject to faults for CallFinish. If a fault keeps the call from reaching the storage,
// the inner transaction is aborted. With LoseReply, it is committed. The caller cannot distinguish
// the two.
func (t *faultyTxn) Finish(ctx context.Context) (storage.TID, error) {
	c := t.f.enter(CallFinish, 0, 0, t.cut)
	tid, err := invoke(ctx, c, func(ctx context.Context) (tid storage.TID, err error) {
		err = t.exclusively(c, func() error { tid, err = t.inner.Finish(ctx); return err })
		return tid, err
	}, nextTID)
	if !isTxnStateError(err) {
		t.end() // no effect if the inner transaction has finished
	}
	c.leave(tid, err)
	return tid, err
}

// StartFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t startTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.startFinish(ctx)
}

// StartFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t startUndoTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.startFinish(ctx)
}

// StartFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t startBlobTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.startFinish(ctx)
}

// StartFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t startUndoBlobTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.startFinish(ctx)
}

// SendFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t sendTxn) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.sendFinish(ctx)
}

// SendFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t sendUndoTxn) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.sendFinish(ctx)
}

// SendFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t sendBlobTxn) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.sendFinish(ctx)
}

// SendFinish is subject to faults for CallFinish, and its wait to those for CallAwait.
func (t sendUndoBlobTxn) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.sendFinish(ctx)
}

func (t *faultyTxn) startFinish(ctx context.Context) (func(context.Context) error, error) {
	starter, ok := t.inner.(storage.FinishStarter)
	if !ok {
		return nil, errors.ErrUnsupported // unreachable: Begin chose the type by this assertion
	}
	return t.finishLater(ctx, starter.StartFinish)
}

func (t *faultyTxn) sendFinish(ctx context.Context) (func(context.Context) error, error) {
	sender, ok := t.inner.(storage.FinishSender)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	return t.finishLater(ctx, sender.SendFinish)
}

// finishLater finishes in two steps. A fault in the wait does not abort the started transaction,
// which may therefore be committed.
func (t *faultyTxn) finishLater(ctx context.Context, begin func(context.Context) (func(context.Context) error, error)) (func(context.Context) error, error) {
	c := t.f.enter(CallFinish, 0, 0, t.cut)
	wait, err := do(ctx, c, func(ctx context.Context) (wait func(context.Context) error, err error) {
		err = t.exclusively(c, func() error {
			wait, err = begin(ctx)
			return err
		})
		return wait, err
	}, nil)
	if !isTxnStateError(err) {
		t.end() // no effect if the inner finish has started
	}
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		_, err := do(ctx, t.f.enter(CallAwait, 0, 0, t.cut), func(ctx context.Context) (struct{}, error) {
			return struct{}{}, wait(ctx)
		}, nil)
		return err
	}, nil
}

// Abort is subject to faults for CallAbort. After any delay or hang, it aborts the inner
// transaction even if the fault makes it return an error.
func (t *faultyTxn) Abort(ctx context.Context) error {
	c := t.f.enter(CallAbort, 0, 0, t.cut)
	err := c.before(ctx, false)
	t.slot <- struct{}{}
	inner := t.inner.Abort(ctx)
	<-t.slot
	t.forget()
	if err == nil {
		err = c.after(inner)
	}
	c.leave(0, err)
	return err
}

// isTxnStateError reports whether err rejects a call without ending the transaction.
func isTxnStateError(err error) bool {
	_, ok := errors.AsType[*storage.TxnStateError](err)
	return ok
}
