package zeoclient

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Finish implements storage.Txn. When ctx ends after the call was sent, the server
// goes on; the commit slot stays taken until it has answered.
func (t *txn) Finish(ctx context.Context) (storage.TID, error) {
	if err := t.beginFinish(ctx); err != nil {
		return 0, err
	}
	defer t.s.calls.Done()
	var tid storage.TID
	k := t.finishCall(&tid)
	t.s.pending = nil // the next one comes behind this one, and not before its end
	err := t.c.start(ctx, k, zeowire.Int(t.id))
	if err == nil {
		err = t.c.wait(ctx, k)
	}
	t.end()
	if err != nil {
		t.s.unlockAfter(t.c, k, err)
		return 0, t.c.mapError(k.name, err)
	}
	<-t.s.commit
	return tid, nil
}

// beginFinish begins a finish, which ends with calls.Done.
func (t *txn) beginFinish(ctx context.Context) error {
	switch t.state {
	case stateOpen:
		return &storage.TxnStateError{Op: "finish", State: "not voted"}
	case stateEnded:
		return &storage.TxnStateError{Op: "finish", State: "ended"}
	}
	err := t.s.begin(ctx)
	if err != nil {
		t.rollback()
	}
	return err
}

// finishCall makes the call of a finish; tid is set before it is done.
func (t *txn) finishCall(tid *storage.TID) *call {
	visible, given, c := t.onCommitted(), t.meta.TID, t.c
	k := c.newCall(zeowire.TPCFinish, func(v zeowire.Value) error {
		var ok bool
		if *tid, ok = v.TID(); !ok {
			return violation("expected a tid: the transaction was not finished")
		}
		if given != 0 && *tid != given {
			return violation(fmt.Sprintf("tid %v instead of %v", *tid, given))
		}
		visible(*tid)
		return nil
	})
	k.extraTime = t.extraTime()
	if t.s.opts.Overlap { // several are on their way, and each brings one: one that fails ends the connection
		c.expectedInfos.Add(1)
	} else {
		k.onReply = func(error) { c.expectedInfos.Store(0) }
		c.expectedInfos.Store(1)
	}
	k.persistent = true // whenever the answer comes, it makes the transaction visible
	return k
}

// SendFinish implements storage.FinishSender. The server takes the calls of a connection
// in their order, so what the next transaction sends comes behind the finish. An abort
// goes with it: it has no effect on what has finished, but where the finish failed it
// ends the transaction, which is in the way of the next one: Python's server would close
// the connection at the next tpc_begin, and keep the commit lock for ever.
func (t *txn) SendFinish(ctx context.Context) (func(context.Context) error, error) {
	if err := t.beginFinish(ctx); err != nil {
		return nil, err
	}
	defer t.s.calls.Done()
	c, id, tid := t.c, t.id, new(storage.TID)
	k := t.finishCall(tid)
	abort := c.newCall(zeowire.TPCAbort, nil)
	err := c.send(ctx, func(w *zeowire.Writer) error {
		if err := k.encode(w, zeowire.Int(id)); err != nil {
			return err
		}
		return abort.encode(w, zeowire.Int(id))
	}, k, abort)
	t.end()
	if err != nil {
		c.fail(err) // only that frees the server's lock
		<-t.s.commit
		return nil, c.mapError(k.name, err)
	}
	b := &pendingFinish{c: c, k: k}
	t.s.pending = b
	<-t.s.commit
	return b.wait, nil
}

// pendingFinish is a finish that nobody waited for before the next vote.
type pendingFinish struct {
	c *conn
	k *call
	// started says that it is one of StartFinish, and tid the transaction, 0 if the server has
	// chosen its tid.
	started bool
	tid     storage.TID
}

// awaitPendingFinish waits for the finish before this vote, which fails if that did. Until a vote
// has waited for it the next one depends on it. The caller holds the commit slot.
func (s *Storage) awaitPendingFinish(ctx context.Context) error {
	b := s.pending
	err := b.wait(ctx)
	if err == nil || !b.started {
		s.pending = nil
	}
	return err
}

// failed tells whether it is known to have failed: a vote that fails then has told of it.
func (b *pendingFinish) failed() bool {
	b.c.mu.Lock() // a connection that ends has ended all its calls then
	defer b.c.mu.Unlock()
	select {
	case <-b.k.done:
		return b.k.err != nil
	default:
		return false
	}
}

// wait waits for a finish that was sent. If it fails the connection is given up.
func (b *pendingFinish) wait(ctx context.Context) error {
	err := b.c.wait(ctx, b.k)
	if err == nil {
		return nil
	}
	if !b.started || ctx.Err() == nil { // else others may have been started behind it
		b.c.fail(err)
	}
	return b.c.mapError(b.k.name, err)
}

// onCommitted returns what must happen in the reader when the transaction has got its
// tid. It must not look at t any more, which may have ended.
func (t *txn) onCommitted() func(storage.TID) {
	s, c := t.s, t.c
	data := make(map[storage.OID][]byte, len(t.changes))
	oids := make([]storage.OID, 0, len(t.changes))
	for oid, i := range t.changes {
		data[oid] = nil
		if !t.hasUndo { // else who knows which of them is the last
			data[oid] = t.ops[i].data
		}
		oids = append(oids, oid)
	}
	for _, oid := range t.undone {
		data[oid] = nil
	}
	return func(tid storage.TID) {
		c.advanceSeen(tid)
		s.advanceSeen(tid)
		s.cache.committed(tid, data)
		s.oids.stored(oids)
		s.recent.add(tid)
		s.notifier.push(notification{tid: tid, own: true})
	}
}

// unlockAfter gives the commit slot back when the server has answered to a Finish of
// which the caller knows no more than err. Where it refused, or does not answer, only
// the end of the connection makes sure that the server's lock is free.
func (s *Storage) unlockAfter(c *conn, k *call, err error) {
	waits := (errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)) && c.spawn(func() {
		defer func() { <-s.commit }()
		if err := c.wait(context.Background(), k); err != nil {
			c.fail(err)
		}
	})
	if !waits {
		c.fail(err)
		<-s.commit
	}
}

// Abort implements storage.Txn. It does not wait for the server, so that ctx does
// not matter.
func (t *txn) Abort(context.Context) error {
	switch t.state {
	case stateOpen:
		t.end()
	case stateVoted:
		t.rollback()
	}
	return nil
}

// With Options.Overlap a transaction votes while those before it are on their way to the
// server's disk. The server promises that a vote which it takes follows the finish that came
// before it on the connection, so neither the finish need be waited for, nor the last
// transaction be asked for. Answers to finishes come in their order, and one that fails ends the
// connection, and so all that were started later.

// starter makes a transaction a storage.FinishStarter.
type starter struct{ t *txn }

// asFinishStarter returns t with what the server's storage can do, as a storage.FinishStarter.
func (t *txn) asFinishStarter(can serverInfo) storage.FinishStarter {
	switch s := (starter{t}); {
	case can.undo && can.blobs:
		return struct {
			*txn
			starter
		}{t, s}
	case can.undo:
		return struct {
			undoTxn
			starter
		}{undoTxn{t, t}, s}
	case can.blobs:
		return struct {
			blobTxn
			starter
		}{blobTxn{t, t}, s}
	default:
		return struct {
			plainTxn
			starter
		}{plainTxn{t}, s}
	}
}

// StartFinish implements storage.FinishStarter.
func (s starter) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	t := s.t
	if err := t.beginFinish(ctx); err != nil {
		return nil, err
	}
	defer t.s.calls.Done()
	c, id := t.c, t.id
	b := &pendingFinish{c: c, k: t.finishCall(new(storage.TID)), started: true, tid: t.meta.TID}
	b.k.onReply = func(err error) {
		if err != nil { // nobody may wait for it, and those behind it must not go on
			c.fail(err)
		}
	}
	err := c.start(ctx, b.k, zeowire.Int(id))
	t.end()
	if err != nil {
		c.fail(err) // only that frees the server's lock
		<-t.s.commit
		return nil, c.mapError(b.k.name, err)
	}
	t.s.pending = b
	t.s.started.Store(b)
	<-t.s.commit
	return b.wait, nil
}

// knowsTID tells whether a vote behind b need not ask for the last transaction: it is b's.
func (b *pendingFinish) knowsTID() bool { return b != nil && b.started && b.tid != 0 }

// checkStartedFinish tells whether a transaction may vote on c: after a finish that was started has failed,
// or nobody knows, none does until the storage is opened again.
func (s *Storage) checkStartedFinish(ctx context.Context, c *conn) error {
	if b := s.started.Load(); b != nil && b.c != c {
		return b.wait(ctx)
	}
	return nil
}

// awaitStarted waits for the finishes that were started, as far as the server answers.
func (s *Storage) awaitStarted() {
	if b := s.started.Load(); b != nil {
		_ = b.wait(context.Background()) // who has started it is told
	}
}

// awaitStartedFinish waits for finishes that were started before this vote: what the server tells of objects
// does not know of them yet. The caller holds the commit slot.
func (t *txn) awaitStartedFinish(ctx context.Context) error {
	if b := t.s.pending; b == nil || !b.started {
		return nil
	}
	return t.s.awaitPendingFinish(ctx)
}
