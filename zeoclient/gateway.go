package zeoclient

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A gateway opens a storage with a gatewayproto.Tap. It then acts for another client, so the server's
// exceptions and merges are passed on as they are, not converted to the storage contract.

// tapped implements [gatewayproto.Conn].
type tapped struct {
	s *Storage
	c *conn
}

func (t tapped) Call(ctx context.Context, method string, decode func(zeowire.Value) error, args ...zeowire.Value) error {
	k := t.c.newCall(method, decode)
	err := t.c.start(ctx, k, args...)
	if err == nil {
		err = t.c.wait(ctx, k)
	}
	return t.c.mapError(method, err)
}

func (t tapped) Fail(err error)        { t.c.fail(err) }
func (t tapped) Done() <-chan struct{} { return t.c.done }
func (t tapped) Err() error            { return t.c.failure() }

func (t tapped) Begin(_ context.Context, meta storage.Meta, origin gatewayproto.Origin) (gatewayproto.LeaderTxn, error) {
	if err := argcheck.Meta(&meta); err != nil {
		return nil, err
	}
	if t.c.readOnly {
		return nil, &storage.ReadOnlyError{Storage: t.s.Name()}
	}
	return &forwardedTxn{txn: &txn{s: t.s, c: t.c, meta: meta, changes: map[storage.OID]int{}, origin: &origin}}, nil
}

// forwardedTxn implements [gatewayproto.LeaderTxn].
type forwardedTxn struct {
	*txn
	locked   bool // it holds the commit slot, and is open at the server
	buffered int  // bytes of records that have not been sent
}

// open takes the commit slot, unless t has it.
func (t *forwardedTxn) open(ctx context.Context) error {
	if !t.locked {
		if err := t.s.lock(ctx); err != nil {
			return err
		}
		t.locked, t.id = true, t.c.ids.Add(1)
	}
	return nil
}

func (t *forwardedTxn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	if err := t.txn.Store(ctx, oid, serial, data); err != nil {
		return err
	}
	return t.limitBuffer(ctx, len(data))
}

func (t *forwardedTxn) Restore(ctx context.Context, record storage.Record) error {
	if err := t.txn.Restore(ctx, record); err != nil {
		return err
	}
	return t.limitBuffer(ctx, len(record.Data))
}

// limitBuffer counts a record of n bytes. Once there is a batch, it sends and forgets all changes but
// those with blobs. The gateway's server has spooled a large transaction, and keeps it for a retry.
func (t *forwardedTxn) limitBuffer(ctx context.Context, n int) error {
	if t.buffered += n; t.buffered < maxBatch {
		return nil
	}
	if err := t.open(ctx); err != nil {
		return err
	}
	err := t.prepare(ctx)
	if err == nil {
		err = t.c.send(ctx, func(w *zeowire.Writer) error {
			err := t.begin(w)
			for i := 0; err == nil && i < len(t.ops); i++ {
				err = t.writeOp(w, &t.ops[i])
			}
			return err
		})
	}
	if err != nil && t.c.failure() != nil {
		return gatewayproto.ErrInterrupted
	} else if err != nil {
		return t.c.mapError(zeowire.Vote, err)
	}
	t.ops, t.buffered = slices.DeleteFunc(t.ops, func(o op) bool { return !o.hasBlob() }), 0
	clear(t.changes)
	for i := range t.ops {
		t.changes[t.ops[i].oid] = i
	}
	return nil
}

// beginForwarded encodes the start of a forwarded transaction, unless that has been sent.
func (t *txn) beginForwarded(w *zeowire.Writer) error {
	if t.begun {
		return nil
	}
	t.begun = true
	if err := w.Message(zeowire.AsyncCall(gatewayproto.MethodOrigin, gatewayproto.Encode(t.origin))); err != nil {
		return err
	}
	return w.Message(t.beginCall(zeowire.Bytes(t.meta.Extension)))
}

func (t *forwardedTxn) Forward(ctx context.Context) (vote gatewayproto.Vote, err error) {
	if err := t.checkOpen(ctx, "vote"); err != nil {
		return vote, err
	}
	if err := t.open(ctx); err != nil {
		return vote, err
	}
	if vote, err = t.forward(ctx); err != nil {
		t.rollback()
		return gatewayproto.Vote{}, t.c.mapError(zeowire.Vote, err)
	}
	if len(vote.Conflicts) == 0 {
		t.state = stateVoted
		return vote, nil
	}
	t.end() // the server keeps the changes so far
	t.state, t.changes, t.spoolSize = stateOpen, map[storage.OID]int{}, 0
	return vote, nil
}

func (t *forwardedTxn) forward(ctx context.Context) (gatewayproto.Vote, error) {
	if err := t.prepare(ctx); err != nil {
		return gatewayproto.Vote{}, err
	}
	var vote gatewayproto.Vote
	voted := t.c.newCall(zeowire.Vote, func(v zeowire.Value) error {
		changed, conflicts, _, err := decodeVote(v)
		vote.Changed = slices.Compact(slices.Sorted(slices.Values(changed)))
		if len(conflicts) > 0 {
			vote.Conflicts, _ = v.Clone().Items()
		}
		return err
	})
	voted.mayQueue = true
	var query *lastTIDQuery
	if t.origin.Exclusive {
		query = t.queryLastAfter(voted)
	}
	err := t.sendAll(ctx, voted, query)
	if err == nil {
		err = t.c.wait(ctx, voted)
	}
	if err != nil { // the reader may still be writing vote
		return gatewayproto.Vote{}, err
	}
	if query != nil && len(vote.Conflicts) == 0 {
		vote.Last, err = t.lastUnderLock(ctx, query)
	}
	return vote, err
}

func (t *forwardedTxn) Abort(ctx context.Context) error {
	if t.locked && t.state == stateOpen {
		t.rollback()
	}
	return t.txn.Abort(ctx)
}
