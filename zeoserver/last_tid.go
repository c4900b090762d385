package zeoserver

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file answers lastTransaction. The reply to a vote does not contain the last tid under the
// commit lock, so a Go client asks for it, and then loads the objects whose absence it relies on.
// An answer that follows the reply to a vote must therefore cover every transaction before that
// vote, whichever path it took to the storage (rule R7).

const (
	// lastTIDVoteWait is how long lastTransaction waits for a vote on the same connection.
	lastTIDVoteWait = 100 * time.Millisecond
	// catchUpTimeout limits the silence in the reading of transactions that the storage has not reported.
	catchUpTimeout = 30 * time.Second
)

// lastTransaction replies with the last published tid. If it is pipelined behind a vote, it replies
// after the vote, as the Python server does, which saves the client a round trip. It does not wait
// for a vote that is queued behind other transactions.
//
// The wait has its own goroutine, because in the slow lane a history could prolong the commit lock.
// Each transaction has at most one such goroutine at a time. For further calls the reader waits
// itself, but not for the vote.
func (c *conn) lastTransaction(k call, _ *arguments) error {
	t := c.currentTxn()
	if t == nil {
		return c.replyAsLeader(k, func() (rest func()) {
			c.replyLastTID(k)
			return nil
		})
	}
	c.exclusive = true // the client relies on this tid, so nothing may commit between its vote and finish
	vote := t.beginAwaitLast()
	if vote == nil {
		return c.replyAsLeader(k, func() (rest func()) {
			t.replyLastTID(k)
			return nil
		})
	}
	if err := c.acquire(c.endSlots); err != nil { // bounds the waits of aborted transactions
		return err
	}
	c.spawn(k.method, func() {
		defer func() { <-c.endSlots }()
		defer t.endAwaitLast()
		timer := time.NewTimer(lastTIDVoteWait)
		defer timer.Stop()
		select {
		case <-vote:
		case <-timer.C:
		case <-c.ctx.Done():
		}
		if c.confirmLeader() {
			t.replyLastTID(k)
		}
	})
	return nil
}

func (c *conn) replyLastTID(k call) {
	c.store.publisher.withLock(func(o *publisher) { k.reply(zeowire.TID(o.last)) })
}

// beginAwaitLast returns the channel of t's vote if lastTransaction needs a goroutine to wait in,
// which must call endAwaitLast. Otherwise it returns nil.
func (t *txn) beginAwaitLast() (vote <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.awaited || !t.owesVoteReplyLocked() && !t.followsUnpublishedLocked() {
		return nil
	}
	t.awaited = true
	return t.done
}

// owesVoteReplyLocked reports whether a vote of t is unanswered. The state changes before the reply.
func (t *txn) owesVoteReplyLocked() bool {
	select {
	case <-t.done:
		return false
	default:
		return t.done != nil
	}
}

func (t *txn) endAwaitLast() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.awaited = false
}

// followsUnpublishedLocked reports whether t has voted after a transaction that is not published yet.
func (t *txn) followsUnpublishedLocked() bool {
	return (t.state == voted || t.state == prepared) && t.after > t.c.store.publisher.lastTID()
}

// replyLastTID replies either before the vote of t is answered, or after its predecessors are
// published. If they cannot be, it disconnects the client.
func (t *txn) replyLastTID(k call) {
	t.mu.Lock()
	if !t.followsUnpublishedLocked() {
		defer t.mu.Unlock() // a vote in progress needs t.mu before it replies
		t.c.replyLastTID(k)
		return
	}
	previous, after := t.previous, t.after
	t.mu.Unlock()
	if previous != nil {
		select {
		case <-previous: // it is finishing
		case <-t.c.ctx.Done():
			return
		}
	}
	if err := t.c.store.publishThrough(t.c.ctx, after); err != nil {
		t.c.close(err)
		return
	}
	t.c.replyLastTID(k)
}

// publishThrough returns when tid is published. The caller has voted after tid, and the server's own
// earlier commits are published. Transactions that the storage does not report in time are read
// from its log.
func (st *servedStorage) publishThrough(ctx context.Context, tid storage.TID) error {
	o := st.publisher
	if o.lastTID() >= tid {
		return nil
	}
	last, err := st.storage.LastTID(ctx) // waits for the finishes before the vote
	if err == nil && last >= tid {
		if o.subscribed {
			o.awaitTID(ctx, tid, notificationTimeout)
		}
		if published := o.lastTID(); published < tid {
			err = st.publishFromLog(ctx, published+1, tid)
		}
	}
	switch {
	case err != nil:
		return fmt.Errorf("publish the transactions before a vote: %w", err)
	case o.lastTID() < tid:
		return fmt.Errorf("transaction %v precedes a vote, but has not been committed", tid)
	}
	return nil
}

func (st *servedStorage) publishFromLog(ctx context.Context, from, through storage.TID) error {
	ctx, cancel := deadline.WithTimeout(loadhint.IgnoreBlobs(ctx), catchUpTimeout)
	defer cancel()
	for txn, err := range st.storage.Iterate(ctx, from, through) {
		if err != nil {
			return err
		}
		inv := storage.Invalidation{TID: txn.TID}
		for r, err := range txn.Records {
			if err != nil {
				return err
			}
			inv.OIDs = append(inv.OIDs, r.OID)
		}
		st.publisher.foreign(inv)
	}
	return nil
}
