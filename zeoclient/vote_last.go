package zeoclient

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// lastTIDQuery is a call of lastTransaction that is sent behind a vote.
type lastTIDQuery struct {
	*call
	early bool        // it was answered before the vote
	floor storage.TID // what the server had told of by then
	last  storage.TID
}

func (t *txn) queryLastAfter(voted *call) *lastTIDQuery {
	q := &lastTIDQuery{}
	q.call = t.c.newCall(zeowire.LastTransaction, func(v zeowire.Value) (err error) {
		select {
		case <-voted.done:
		default:
			q.early = true
		}
		q.floor = storage.TID(t.c.seen.Load())
		q.last, err = t.s.decodeLastTID(v)
		return err
	})
	return q
}

// lastUnderLock returns the last tid under the lock of the vote, which was answered.
func (t *txn) lastUnderLock(ctx context.Context, q *lastTIDQuery) (storage.TID, error) {
	if err := t.c.wait(ctx, q.call); err != nil {
		return 0, t.c.mapError(q.name, err)
	}
	floor := q.floor
	if t.s.pending != nil { // our server may answer that after both
		if err := t.s.awaitPendingFinish(ctx); err != nil {
			return 0, err
		}
		floor = max(floor, storage.TID(t.c.seen.Load()))
	}
	if q.early || q.last < floor {
		return t.s.lastTID(ctx, t.c)
	}
	return q.last, nil
}

// outOfOrder finds out whether a server that raised something unknown did so because
// the given tid is not later than its last one, as no exception says that.
func (t *txn) outOfOrder(ctx context.Context, err error) error {
	if _, unknown := errors.AsType[*ServerError](err); !unknown || t.meta.TID == 0 {
		return err
	}
	var last storage.TID
	if b := t.s.pending; b.knowsTID() {
		last = b.tid
	} else if reported, lastErr := t.s.lastTID(ctx, t.c); lastErr == nil {
		last = reported
	}
	if t.meta.TID <= last {
		return &storage.TIDOrderError{TID: t.meta.TID, Last: last}
	}
	return err
}
