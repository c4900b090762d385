package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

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
