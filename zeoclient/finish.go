package zeoclient

import (
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Finish implements [storage.Txn]. If ctx is canceled after the call was sent, the server
// continues, and the commit slot stays taken until it replies.
func (t *txn) Finish(ctx context.Context) (storage.TID, error) {
	if err := t.beginFinish(ctx); err != nil {
		return 0, err
	}
	defer t.s.calls.Done()
	var tid storage.TID
	k := t.finishCall(&tid)
	t.s.pending = nil // the next vote cannot start before this finish has ended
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

// beginFinish checks that t can finish. If it returns nil, the caller must call calls.Done.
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

// finishCall creates the tpc_finish call, which sets tid before it completes.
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
	if t.s.opts.Overlap { // each finish in flight causes one info, and a failure closes the connection
		c.expectedInfos.Add(1)
	} else {
		k.onReply = func(error) { c.expectedInfos.Store(0) }
		c.expectedInfos.Store(1)
	}
	k.persistent = true // even a late reply must publish the commit
	return k
}

// SendFinish implements [storage.FinishSender]. The server handles the calls of a connection in
// order, so the next transaction follows the finish. A tpc_abort is sent along. It has no effect
// after a successful finish, but ends the transaction after a failed one. Otherwise the Python
// server would close the connection at the next tpc_begin and never release the commit lock.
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
		c.fail(err) // only a disconnect frees the server's commit lock
		<-t.s.commit
		return nil, c.mapError(k.name, err)
	}
	b := &pendingFinish{c: c, k: k}
	t.s.pending = b
	<-t.s.commit
	return b.wait, nil
}

// pendingFinish is a finish whose reply was not awaited before the next vote.
type pendingFinish struct {
	c *conn
	k *call
	// started is set if it came from StartFinish. tid is then the transaction's tid, or 0 if the
	// server chooses that.
	started bool
	tid     storage.TID
}

// awaitPendingFinish waits for the preceding finish, whose failure fails the current vote. Every
// vote depends on that finish until one has waited for it. The caller holds the commit slot.
func (s *Storage) awaitPendingFinish(ctx context.Context) error {
	b := s.pending
	err := b.wait(ctx)
	if err == nil || !b.started {
		s.pending = nil
	}
	return err
}

// failed reports whether the finish is known to have failed. A vote that fails at that point has
// reported the failure.
func (b *pendingFinish) failed() bool {
	b.c.mu.Lock() // so that a closing connection has failed all its calls
	defer b.c.mu.Unlock()
	select {
	case <-b.k.done:
		return b.k.err != nil
	default:
		return false
	}
}

// wait waits for the finish, and closes the connection if it fails.
func (b *pendingFinish) wait(ctx context.Context) error {
	err := b.c.wait(ctx, b.k)
	if err == nil {
		return nil
	}
	if !b.started || ctx.Err() == nil { // a canceled wait must not fail the finishes started later
		b.c.fail(err)
	}
	return b.c.mapError(b.k.name, err)
}

// onCommitted returns the function that the reader runs when the commit's tid arrives. That
// function does not use t, which may have ended by then.
func (t *txn) onCommitted() func(storage.TID) {
	s, c := t.s, t.c
	data := make(map[storage.OID][]byte, len(t.changes))
	oids := make([]storage.OID, 0, len(t.changes))
	for oid, i := range t.changes {
		data[oid] = nil
		if !t.hasUndo { // an undo may have overwritten the stored data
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

// unlockAfter releases the commit slot after a Finish that failed with err. If the caller only
// stopped waiting, the slot stays taken until the server replies. If the server refuses or never
// replies, the connection is closed, since only that is sure to free the server's commit lock.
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

// Abort implements [storage.Txn]. It does not wait for the server, and ignores its context.
func (t *txn) Abort(context.Context) error {
	switch t.state {
	case stateOpen:
		t.end()
	case stateVoted:
		t.rollback()
	}
	return nil
}

// With Options.Overlap, a transaction votes while earlier ones are still being written to the
// server's disk. The server guarantees that an accepted vote follows the preceding finish of the
// connection, so the client neither waits for that finish nor queries the last tid. Finishes are
// answered in order. A failed one closes the connection, which fails all later ones.

// starter adds StartFinish to a transaction.
type starter struct{ t *txn }

// asFinishStarter returns t as a [storage.FinishStarter] that has only the optional methods which
// the server supports.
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

// StartFinish implements [storage.FinishStarter].
func (s starter) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	t := s.t
	if err := t.beginFinish(ctx); err != nil {
		return nil, err
	}
	defer t.s.calls.Done()
	c, id := t.c, t.id
	b := &pendingFinish{c: c, k: t.finishCall(new(storage.TID)), started: true, tid: t.meta.TID}
	b.k.onReply = func(err error) {
		if err != nil { // no caller may be waiting, but later finishes must not proceed
			c.fail(err)
		}
	}
	err := c.start(ctx, b.k, zeowire.Int(id))
	t.end()
	if err != nil {
		c.fail(err) // only a disconnect frees the server's commit lock
		<-t.s.commit
		return nil, c.mapError(b.k.name, err)
	}
	t.s.pending = b
	t.s.started.Store(b)
	<-t.s.commit
	return b.wait, nil
}

// knowsTID reports whether a vote that follows b can take the last tid from b. It cannot once the
// server has announced a later transaction.
func (b *pendingFinish) knowsTID() bool {
	return b != nil && b.started && b.tid != 0 && storage.TID(b.c.seen.Load()) <= b.tid
}

// checkStartedFinish returns an error unless a transaction may vote on c. Once a started finish has
// failed or its outcome is unknown, none may until the storage is reopened.
func (s *Storage) checkStartedFinish(ctx context.Context, c *conn) error {
	if b := s.started.Load(); b != nil && b.c != c {
		return b.wait(ctx)
	}
	return nil
}

// awaitStarted waits until the started finishes have completed or timed out.
func (s *Storage) awaitStarted() {
	if b := s.started.Load(); b != nil {
		_ = b.wait(context.Background()) // the error goes to the caller of StartFinish
	}
}

// awaitStartedFinish waits for the finishes that were started before this vote, because queries do
// not reflect them yet. The caller holds the commit slot.
func (t *txn) awaitStartedFinish(ctx context.Context) error {
	if b := t.s.pending; b == nil || !b.started {
		return nil
	}
	return t.s.awaitPendingFinish(ctx)
}
