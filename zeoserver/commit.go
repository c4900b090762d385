package zeoserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The vote of a transaction and its end. Votes and finishes wait, so each runs in a
// goroutine of its own; the reader goes on. What may come when is decided by the
// transaction's state:
//
//	vote        staging, resolving -> voting -> voted | resolving | ended
//	            staging -> promised, see early_vote.go
//	tpc_finish  waits for a vote under way; voted | promised -> finishing -> ended
//	tpc_abort   cancels a vote under way and waits for its end; -> ended
//	disconnect  as tpc_abort, but for a transaction that is finishing
//
// A vote that fails ends the transaction. One that finds conflicts which the server cannot
// merge (conflict.go), with ClientConflictResolution, keeps its turn: so the client that resolves them is not
// overtaken again and again. Its next vote replays the log from the start.

func (c *conn) vote(k call, args *arguments) error {
	t, err := c.txnByID(args.at(0))
	if err != nil {
		return err
	}
	if u := c.upload; u != nil && u.txn == t && t.rejection == nil && t.acceptsOps() {
		t.rejection = bufferError(errors.New("incomplete blob upload"))
	}
	if t.rejection != nil && t.acceptsOps() {
		return t.voteRejected(k)
	}
	if c.srv.isStopping() && c.committing.Load() == 0 {
		c.closeGracefully()
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.state {
	case ended: // the vote before, sent without waiting for its answer, failed a moment ago
		return zeowire.StorageTransactionError(zeowire.None(), args.at(0).Clone())
	case voting:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (waiting)"))
	case voted, earlyVoted:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (locked)"))
	}
	t.stopTimerLocked()
	ctx, cancel := context.WithCancel(c.ctx)
	t.cancel, t.done, t.awaited = cancel, make(chan struct{}), false
	first := t.state == staging // else it has the turn already
	if first {
		c.committing.Add(1)
		t.entry = t.newQueueEntry()
		c.store.commits.join(t.entry)
		if t.entry.isGranted() && t.entry.early {
			cancel()
			close(t.done)
			t.awaitClientLocked(earlyVoted)
			k.replyFromReader(oidList(nil))
			return nil
		}
	}
	t.state = voting
	c.spawn(k.method, func() {
		defer cancel()
		defer close(t.done)
		t.runVote(ctx, k, first)
	})
	return nil
}

// awaitClientLocked begins the time that the client has until it finishes.
func (t *txn) awaitClientLocked(now txnState) {
	t.state = now
	if limit := t.c.srv.cfg.TransactionTimeout; limit > 0 {
		of := t.timerGen
		t.timer = time.AfterFunc(limit, func() { t.timeout(of) })
	}
}

// runVote votes and answers. The state is set before the answer goes out, since the
// client acts upon it.
func (t *txn) runVote(ctx context.Context, k call, first bool) {
	conflicts, err := t.tryVote(ctx, first)
	if err != nil {
		t.release()
		if !t.c.replyLegacyConflict(ctx, k, err) {
			k.fail(err)
		}
		t.settle()
		return
	}
	t.mu.Lock()
	answer := oidList(t.vote.Changed)
	now := voted
	switch {
	case t.ticket != nil:
		t.previous = t.ticket.previous
	case conflicts == nil:
		now = earlyVoted
	default:
		now = resolving
		answer = zeowire.List(conflicts...)
	}
	t.awaitClientLocked(now)
	t.mu.Unlock()
	if t.c.legacy != "" {
		t.replyLegacyVote(ctx, k)
		return
	}
	k.replyNow(answer)
}

// timeout drops a client that holds the lock for too long, unless its timer was stopped.
func (t *txn) timeout(of int) {
	t.mu.Lock()
	late := t.timerGen == of && (t.state == voted || t.state == earlyVoted || t.state == resolving)
	t.mu.Unlock()
	if late {
		t.c.close(errTimeout)
	}
}

func (t *txn) stopTimerLocked() {
	t.timerGen++
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}

// tryVote returns the conflicts that the client is to resolve, or nil and the vote,
// in t. There is none if it has got a promise.
func (t *txn) tryVote(ctx context.Context, first bool) (conflicts []zeowire.Value, err error) {
	if first {
		t.prestageBlobs(ctx)
		if err := t.c.store.commits.wait(ctx, t.entry); err != nil {
			return nil, zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("the transaction was aborted"))
		}
		if t.entry.early {
			return nil, nil
		}
	}
	for n := 1; ; n++ {
		err := t.voteOnce(ctx)
		if err == nil {
			return nil, nil
		}
		conflicts, rejection := t.handleVoteError(ctx, err)
		if rejection != nil || len(conflicts) > 0 {
			return conflicts, rejection
		}
		if n == maxMerges {
			return nil, err
		}
	}
}

// voteOnce has the storage vote, and keeps its vote in t.
func (t *txn) voteOnce(ctx context.Context) error {
	st := t.c.store
	if st.publisher.lastTID() == 0 && st.reportsPython() {
		if err := t.checkFirstWriter(ctx); err != nil {
			return err
		}
	}
	t.votes++
	t.meta.Foretold = t.entry.early
	tx, err := st.storage.Begin(ctx, t.meta)
	if err != nil {
		return err
	}
	if t.changed, err = t.log.replay(ctx, tx, t.votes > 1); err == nil {
		t.vote, err = tx.Vote(ctx)
	}
	if err == nil {
		t.tx = tx
		t.ticket = st.publisher.voted(t.c, t.vote.Last)
		t.vote.Changed = t.withMerged(t.vote.Changed)
		return nil
	}
	if abortErr := abort(tx); abortErr != nil && isExpected(err) {
		t.c.logger().Warn("cannot abort rejected transaction", "storage", st.name, "err", abortErr)
	}
	return err
}

// checkFirstWriter refuses a transaction if another one has just decided whose database it is.
func (t *txn) checkFirstWriter(ctx context.Context) error {
	if err := t.c.store.publisher.awaitPending(ctx); err != nil {
		return err
	}
	if err := t.c.pythonMismatch(t.c.store); err != "" {
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	return nil
}

// handleVoteError counts conflicts, and says what the client gets of a vote that failed: the
// conflicts that it may resolve, or an error. Neither: all were merged, so vote again.
func (t *txn) handleVoteError(ctx context.Context, err error) ([]zeowire.Value, error) {
	if storage.Classify(err) != storage.ClassAnswer {
		return nil, err
	}
	if _, ok := errors.AsType[*storage.ReadConflictError](err); ok {
		t.c.store.stats.conflicts.Add(1)
	}
	if undo, ok := errors.AsType[*storage.UndoError](err); ok {
		if merged, err := t.mergeUndo(ctx, undo); merged || err != nil {
			return nil, err
		}
		return nil, t.c.store.undoError(ctx, undo)
	}
	conflict, ok := errors.AsType[*storage.ConflictError](err)
	if !ok {
		return nil, err
	}
	left, err := t.resolveConflicts(ctx, conflict)
	if err != nil || len(left) > 0 {
		t.c.store.stats.conflicts.Add(1)
	}
	return left, err
}

// The end of a transaction, see commit.go.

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
