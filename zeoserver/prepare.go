package zeoserver

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/storage"
)

// If the storage is a storage.Preparer, a vote is answered as soon as the transaction is prepared,
// and the storage's own vote runs at the finish. The storage guarantees that it succeeds. Its commit
// lock is then not held across the client's round trip, and other clients commit meanwhile.
//
// A transaction that the storage declines, for example because of a conflict, waits for the
// exclusive lock and votes as usual.

// newQueueEntry returns the queue entry for the first vote of t.
func (t *txn) newQueueEntry() *queueEntry {
	return &queueEntry{conn: t.c, ready: len(t.log.blobs) == 0, shared: t.mayBePrepared()}
}

// mayBePrepared reports whether t may share the commit lock.
func (t *txn) mayBePrepared() bool {
	st := t.c.store
	if st.preparer == nil {
		return false
	}
	// Legacy clients need the tid in the reply, and clients that supply the tid, such as mirrors,
	// need the preceding one.
	needsExclusiveLock := t.c.legacy != "" || t.c.exclusive || t.meta.TID != 0
	// Staging a blob consumes its file, so it cannot be tried twice.
	hasFiles := len(t.log.blobs) > 0 || t.log.file != nil
	return !needsExclusiveLock && !hasFiles && st.publisher.lastTID() != 0 && st.preparer.CanPrepare()
}

// prepare replays the transaction on the storage and reports whether it is prepared there.
func (t *txn) prepare(ctx context.Context) (ok bool, err error) {
	tx, err := t.c.store.storage.Begin(ctx, t.meta)
	if err != nil {
		return false, err
	}
	if p, can := tx.(storage.PrepareTxn); can { // a wrapper may have hidden it (rule A4)
		if t.changed, err = t.log.replay(ctx, tx, false); err != nil {
			return false, abort(tx) // the vote handles the error
		}
		t.entry.preparing.Store(true) // it may wait behind maintenance, which waits for another client
		ok, err = p.Prepare(ctx)
		t.entry.preparing.Store(false)
	}
	if ok { // no pack can make its cut now; the exclusive vote handles a refusal or an error
		ref, failed := t.findRemoved(ctx)
		ok = ref == nil && failed == nil
	}
	if !ok {
		return false, errors.Join(err, abort(tx))
	}
	t.tx = tx
	t.c.store.stats.prepared.Add(1)
	return true, nil
}

// votePrepared gives the prepared transaction its position in the log. If that fails, a fault has
// occurred since the client's vote, and the client is disconnected as after a failed finish.
func (t *txn) votePrepared() bool {
	c := t.c
	var err error
	if t.vote, err = t.tx.Vote(c.store.life.drainCtx); err == nil {
		t.ticket = c.store.publisher.voted(c, t.vote.Last)
		return true
	}
	if c.store.life.drainCtx.Err() == nil { // otherwise the server is closing
		c.logger().Error("cannot commit a prepared transaction", "storage", c.store.name, "err", err)
	}
	c.closeInDoubt(err)
	return false
}
