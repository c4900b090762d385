package zeoserver

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file votes, finishes and aborts transactions. Votes and finishes block, so they run in their
// own goroutines while the reader continues. The state of the transaction decides which call is
// valid:
//
//	vote        staging, resolving -> voting -> voted | resolving | ended
//	            staging -> voting -> prepared (see prepare.go)
//	tpc_finish  waits for a vote in progress; voted | prepared -> finishing -> ended
//	tpc_abort   cancels a vote in progress and waits for it; -> ended
//	disconnect  like tpc_abort, unless the transaction is finishing, or its vote is kept for a
//	            gateway (see gateways_votes.go)
//
// A failed vote ends the transaction. With ClientConflictResolution, a vote that finds conflicts
// which the server cannot merge keeps the commit lock, so that other clients cannot starve the one
// that resolves them. Its next vote replays the operation log from the start.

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
	if c.isStopping() && c.committing.Load() == 0 {
		c.closeGracefully()
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.state {
	case ended: // a pipelined earlier vote has just failed
		return zeowire.StorageTransactionError(zeowire.None(), args.at(0).Clone())
	case voting:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (waiting)"))
	case voted, prepared:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (locked)"))
	}
	t.stopTimerLocked()
	ctx, cancel := context.WithCancel(c.votes.begin())
	t.cancel, t.done, t.awaited = cancel, make(chan struct{}), false
	first := t.state == staging // otherwise it already holds the commit lock
	if first {
		c.committing.Add(1)
		if l := c.link(); l != nil { // a shutdown keeps the link, on which the outcome travels
			t.route.session = l.session
			l.session.committing.Add(1)
		}
		t.references.newestRead = t.log.newestSerial
		t.entry = t.newQueueEntry()
		isAdmitted := t.admitNow()
		t.noteVote()
		t.startTiming()
		if isAdmitted {
			c.store.commits.join(t.entry)
		}
	}
	t.state = voting
	c.finisher.add(k.method, func() {
		defer cancel()
		defer close(t.done)
		t.runVote(ctx, k, first)
	})
	return nil
}

// awaitClientLocked enters a state that waits for the client, and starts the transaction timeout.
func (t *txn) awaitClientLocked(now txnState) {
	t.state, t.answered = now, time.Now()
	if limit := t.c.srv.cfg.TransactionTimeout; limit > 0 {
		of := t.timerGen
		t.timer = time.AfterFunc(limit, func() { t.timeout(of) })
	}
}

// runVote votes and replies. It sets the state first, because the client acts on the reply.
func (t *txn) runVote(ctx context.Context, k call, first bool) {
	if !first {
		t.endPhase(latency.Client)
	}
	conflicts, err := t.tryVote(ctx, first)
	t.endPhase(latency.Vote)
	if err != nil {
		t.surveyObstacles(ctx)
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
	t.after = t.vote.Last
	switch {
	case t.ticket != nil:
		t.previous = t.ticket.previous
	case conflicts == nil:
		now = prepared
	default:
		now = resolving
		answer = zeowire.List(conflicts...)
	}
	t.awaitClientLocked(now)
	t.mu.Unlock()
	if now != resolving {
		t.keepVote()
	}
	if t.c.legacy != "" {
		t.replyLegacyVote(ctx, k)
		return
	}
	k.replyNow(answer)
}

// timeout disconnects a client that has held the commit lock for too long. It does nothing if the
// timer of that generation has been stopped.
func (t *txn) timeout(of int) {
	t.mu.Lock()
	late := t.timerGen == of && (t.state == voted || t.state == prepared || t.state == resolving)
	t.mu.Unlock()
	if late {
		t.c.close(errTimeout)
		t.c.dropVote()
	}
}

func (t *txn) stopTimerLocked() {
	t.timerGen++
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}

// tryVote waits for the commit lock and votes. It returns the conflicts that the client must
// resolve. If there are none, t has voted or is prepared on the storage.
func (t *txn) tryVote(ctx context.Context, first bool) (conflicts []zeowire.Value, err error) {
	if t.needsRoute() {
		if conflicts, err := t.findRoute(ctx); !t.route.admitted {
			return conflicts, err
		}
		first = true
	}
	if first {
		t.prestageBlobs(ctx)
		if len(t.log.blobs) > 0 {
			t.endPhase(latency.Vote)
		}
		if ok, err := t.awaitLock(ctx); ok || err != nil {
			return nil, err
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

// awaitLock waits until t is prepared, which it reports, or holds the exclusive lock.
func (t *txn) awaitLock(ctx context.Context) (isPrepared bool, err error) {
	q := &t.c.store.commits
	for {
		if err := q.wait(ctx, t.entry); err != nil {
			return false, zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("the transaction was aborted"))
		}
		t.endPhase(latency.LockWait)
		if !t.entry.shared {
			return false, nil
		}
		if ok, err := t.prepare(ctx); ok || err != nil {
			return ok, err
		}
		t.endPhase(latency.Vote)
		q.upgrade(t.entry)
	}
}

// voteOnce replays the transaction on the storage, votes, and stores the result in t.
func (t *txn) voteOnce(ctx context.Context) error {
	st := t.c.store
	if st.publisher.lastTID() == 0 && st.reportsPython() {
		if err := t.checkFirstWriter(ctx); err != nil {
			return err
		}
	}
	if ref, err := t.findRemoved(ctx); err != nil {
		return err
	} else if ref != nil {
		return t.refuse(ctx, ref)
	}
	t.votes++
	tx, err := st.storage.Begin(ctx, t.meta)
	if err != nil {
		return err
	}
	if t.changed, err = t.log.replay(ctx, tx, t.votes > 1); err == nil {
		t.vote, err = tx.Vote(ctx)
	}
	if err == nil {
		err = t.checkUndoneBlobs(ctx)
	}
	if err == nil {
		// A pack may have made its cut while the vote waited.
		var ref *removedReference
		if ref, err = t.findRemoved(ctx); ref != nil {
			abort(tx) // only a mirror has removals, and its abort never fails
			return t.refuse(ctx, ref)
		}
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

// checkFirstWriter rejects a transaction if a concurrent first commit has just given the database
// to the other Python version.
func (t *txn) checkFirstWriter(ctx context.Context) error {
	if err := t.c.store.publisher.awaitPending(ctx); err != nil {
		return err
	}
	if err := t.c.pythonMismatch(t.c.store); err != "" {
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	return nil
}

// handleVoteError counts and merges conflicts. It returns the conflicts that the client may
// resolve, or the error for the client. If it returns neither, everything was merged and the caller
// should vote again.
func (t *txn) handleVoteError(ctx context.Context, err error) ([]zeowire.Value, error) {
	if storage.Classify(err) != storage.ClassAnswer {
		return nil, err
	}
	if read, ok := errors.AsType[*storage.ReadConflictError](err); ok {
		t.trace.conflicts.refuse(readConflict(read.OID, read.Committed))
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

// tpcFinish commits a transaction that has voted. For an unknown or failed transaction it replies
// None.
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
	c.txn = nil // the next transaction may begin
	c.finisher.add(k.method, func() {
		defer func() { <-c.endSlots }()
		t.runFinish(k)
	})
	return nil
}

// runFinish waits for a vote in progress, and then finishes and ends the transaction.
func (t *txn) runFinish(k call) {
	defer t.settle()
	defer t.release()
	<-t.done
	t.endPhase(latency.Client)
	if state := t.currentState(); (state == voted || state == prepared) && !t.admitFinish() {
		t.c.close(errLinkEnded)
		return
	}
	t.mu.Lock()
	t.stopTimerLocked()
	state := t.state
	if state == voted || state == prepared {
		t.state = finishing
	}
	t.mu.Unlock()
	switch {
	case state == prepared && t.route.txn != nil:
		t.finishForwarded(k)
	case state == prepared:
		if t.votePrepared() {
			t.finish(k)
		}
	case state == voted:
		t.finish(k)
	case state == resolving:
		t.release()
		k.fail(assertionError("finished called wo lock"))
	default:
		k.reply(zeowire.None())
	}
}

// finish commits the transaction. Neither a disconnect nor a shutdown can interrupt it.
func (t *txn) finish(k call) {
	c, st := t.c, t.c.store
	if l := t.route.finishOn; l != nil {
		t.ticket.feed = l.feed
	}
	t.announceFinish()
	oids := slices.Concat(t.changed, t.vote.Changed)
	st.commits.remove(t.entry) // the next transaction may vote
	ctx := context.WithoutCancel(c.finishes.begin())
	tid, err := t.tx.Finish(health.WithCommitter(ctx, st.committer()))
	t.auditFinish(err)
	if err != nil {
		c.logger().Error("commit outcome is unknown", "storage", st.name, "err", err)
		t.publishIfCommitted(ctx)
		c.closeInDoubt(err)
		t.release()
		t.settle()
		return
	}
	t.countCommit()
	c.activity.commits.Add(1)
	t.noteCommitted()
	objects, bytes, stale := st.recentSize(ctx)
	info := sizeInfo(objects, bytes)
	t.announceCommit(tid, objects, bytes)
	ticket := t.ticket
	t.ticket = nil
	t.release()
	st.publisher.finished(ticket, tid, oids, func(w *zeowire.Writer) error {
		if err := w.Message(info); err != nil || k.async {
			return err
		}
		return w.Message(zeowire.ValueReply(k.id, zeowire.TID(tid)))
	})
	<-ticket.published // does not take long: all earlier transactions are finishing too
	c.flushDirect()
	t.logIfSlow(tid)
	t.settle()
	if stale {
		st.size(c.ctx)
	}
}

// publishIfCommitted checks whether a transaction was committed although its finish failed, and if
// so invalidates its objects for the other clients. A Notifier reports such a commit itself.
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

// tpcAbort aborts a transaction. For an unknown transaction it replies None.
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

// abort ends a transaction that has voted or is voting.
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

// release frees all resources of the transaction and ends it.
func (t *txn) release() {
	t.mu.Lock()
	state := t.state
	t.stopTimerLocked()
	t.mu.Unlock()
	if state == ended {
		return
	}
	c, st := t.c, t.c.store
	t.forgetVote()
	t.noteFailure() // before the lock is released and the abort is answered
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
	if state == finishing { // the client is waiting
		t.log.close(c.finishes.ctx)
	} else {
		t.log.close(c.ctx)
	}
	st.stats.active.Add(-1)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.state = ended
}

// settle records that the final reply of a transaction has been queued, which is what Shutdown
// waits for. It has no effect before the first vote or when called again.
func (t *txn) settle() {
	t.mu.Lock()
	settled := t.settled || t.done == nil
	t.settled = true
	t.mu.Unlock()
	if settled {
		return
	}
	t.leaveRoute()
	t.noteSettled()
	t.c.committing.Add(-1)
	if s := t.route.session; s != nil {
		s.committing.Add(-1)
	}
	if t.c.isStopping() {
		t.c.closeIfIdle()
	}
}

// closeCommitting closes the connection if which returns true for one of its transactions. It holds the
// transaction's lock meanwhile, so that a vote in progress is not answered.
func (c *conn) closeCommitting(reason error, which func(*txn) bool) {
	for _, t := range c.activity.transactions() {
		t.mu.Lock()
		closing := which(t)
		if closing {
			c.close(reason)
		}
		t.mu.Unlock()
		if closing {
			c.dropVote()
		}
	}
}

func isVoting(t *txn) bool { return t.state == voting }

// endTransaction aborts the transaction of a closing connection, unless it is finishing.
func (c *conn) endTransaction() {
	t := c.txn
	if t == nil {
		return
	}
	c.txn = nil
	if t.outliveConnection() {
		c.runJob(job{zeowire.TPCFinish, func() { t.runFinish(call{c: c, method: zeowire.TPCFinish, async: true}) }})
		return
	}
	if t.currentState() != ended {
		c.store.stats.aborts.Add(1)
		t.abort()
	}
	t.settle()
}
