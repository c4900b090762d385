package zeoserver

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The end of a transaction, see vote.go.

// tpcFinish finishes what has voted. Of an unknown transaction, and of one that has
// failed, it answers None.
func (c *conn) tpcFinish(k call, args *arguments) error {
	if c.readOnly {
		return zeowire.ReadOnlyError()
	}
	t := c.currentTxn()
	if t == nil || !t.id.Equal(args.at(0)) {
		k.reply(zeowire.None())
		return nil
	}
	switch t.currentState() {
	case staging, resolving:
		return assertionError("finished called wo lock")
	}
	if err := c.acquire(c.endSlots); err != nil {
		return err
	}
	c.txn = nil // the next one may begin
	c.finisher.add(k.method, func() {
		defer func() { <-c.endSlots }()
		defer t.settle() // both without effect but after a panic
		defer t.release()
		<-t.done
		t.mu.Lock()
		t.stopTimerLocked()
		state := t.state
		if state == voted || state == earlyVoted {
			t.state = finishing
		}
		t.mu.Unlock()
		switch state {
		case earlyVoted:
			if err := t.redeemEarlyVote(c.srv.drainCtx); err != nil {
				t.failEarlyVote(err)
				return
			}
			t.finish(k)
		case voted:
			t.finish(k)
		case resolving:
			t.release()
			k.fail(assertionError("finished called wo lock"))
			t.settle()
		default:
			k.reply(zeowire.None())
		}
	})
	return nil
}

// finish commits. From here on neither a disconnect nor a shutdown stops it.
func (t *txn) finish(k call) {
	c, st := t.c, t.c.store
	oids := slices.Concat(t.changed, t.vote.Changed)
	st.commits.handOver(t.entry, oids)
	ctx := context.WithoutCancel(c.ctx)
	tid, err := t.tx.Finish(ctx)
	if err != nil {
		c.logger().Error("commit outcome is unknown", "storage", st.name, "err", err)
		t.publishIfCommitted(ctx)
		c.closeInDoubt(err)
		t.release()
		t.settle()
		return
	}
	st.stats.commits.Add(1)
	objects, bytes, stale := st.recentSize(ctx)
	info := sizeInfo(objects, bytes)
	ticket := t.ticket
	t.ticket = nil
	t.release()
	st.publisher.finished(ticket, tid, oids, func(w *zeowire.Writer) error {
		if err := w.Message(info); err != nil || k.async {
			return err
		}
		return w.Message(zeowire.ValueReply(k.id, zeowire.TID(tid)))
	})
	<-ticket.published // soon: those before it are finishing, too
	c.flushDirect()
	t.settle()
	if stale {
		st.size(c.ctx)
	}
}

// publishIfCommitted looks whether a transaction whose finish failed is there, so that the
// other clients are told. Notifiers tell of it themselves.
func (t *txn) publishIfCommitted(ctx context.Context) {
	st := t.c.store
	if _, err := storage.Can[storage.Notifier](st.storage); err == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	last, err := st.storage.LastTID(ctx)
	if err != nil || last <= t.vote.Last {
		return
	}
	ticket := t.ticket
	t.ticket = nil
	st.publisher.finished(ticket, last, append(t.changed, t.vote.Changed...), nil)
}

// tpcAbort aborts, of an unknown transaction it answers None.
func (c *conn) tpcAbort(k call, args *arguments) error {
	if c.readOnly {
		return zeowire.ReadOnlyError()
	}
	t := c.currentTxn()
	if t == nil || !t.id.Equal(args.at(0)) {
		k.reply(zeowire.None())
		return nil
	}
	if t.currentState() == staging {
		c.store.stats.aborts.Add(1)
		c.txn = nil
		t.release()
		k.reply(zeowire.None())
		return nil
	}
	if err := c.acquire(c.endSlots); err != nil {
		return err
	}
	c.store.stats.aborts.Add(1)
	c.txn = nil
	c.spawn(k.method, func() {
		defer func() { <-c.endSlots }()
		t.abort()
		k.reply(zeowire.None())
		t.settle()
	})
	return nil
}

// abort ends a transaction that has voted, or is voting.
func (t *txn) abort() {
	t.mu.Lock()
	t.stopTimerLocked()
	cancel, done := t.cancel, t.done
	t.mu.Unlock()
	if done != nil {
		cancel()
		<-done
	}
	t.release()
}

// release gives back all that the transaction has, and ends it.
func (t *txn) release() {
	t.mu.Lock()
	state := t.state
	t.stopTimerLocked()
	t.mu.Unlock()
	if state == ended {
		return
	}
	c, st := t.c, t.c.store
	if t.tx != nil && state != finishing {
		if err := abort(t.tx); err != nil {
			c.logger().Warn("cannot abort transaction", "storage", st.name, "err", err)
		}
	}
	if t.ticket != nil {
		st.publisher.dropped(t.ticket)
	}
	if t.entry != nil {
		st.commits.remove(t.entry)
	}
	t.log.close()
	st.stats.active.Add(-1)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state = ended
}

// settle follows the answer that ends a transaction which has begun to vote: it is
// what Shutdown waits for. It counts once.
func (t *txn) settle() {
	t.mu.Lock()
	settled := t.settled || t.done == nil
	t.settled = true
	t.mu.Unlock()
	if !settled && t.c.committing.Add(-1) == 0 && t.c.srv.isStopping() {
		t.c.closeGracefully()
	}
}

// endTransaction is for the end of the connection: a transaction that is not
// finishing is aborted.
func (c *conn) endTransaction() {
	t := c.txn
	if t == nil {
		return
	}
	c.txn = nil
	if t.currentState() != ended {
		c.store.stats.aborts.Add(1)
		t.abort()
	}
	t.settle()
}
