package zeoserver

import (
	"context"
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The vote of a transaction and its end. Votes and finishes wait, so each runs in a
// goroutine of its own; the reader goes on. What may come when is decided by the
// transaction's state:
//
//	vote        staging, resolving -> voting -> voted | resolving | ended
//	            staging -> promised, see promise.go
//	tpc_finish  waits for a vote under way; voted | promised -> finishing -> ended
//	tpc_abort   cancels a vote under way and waits for its end; -> ended
//	disconnect  as tpc_abort, but for a transaction that is finishing
//
// A vote that fails ends the transaction. One that finds conflicts which the server cannot
// merge (merge.go), with ClientConflictResolution, keeps its turn: so the client that resolves them is not
// overtaken again and again. Its next vote replays the log from the start.

func (c *conn) vote(k call, args *arguments) error {
	t, err := c.check(args.at(0))
	if err != nil {
		return err
	}
	if u := c.upload; u != nil && u.from == t && t.refusal == nil && t.takes() {
		t.refusal = keepError(errors.New("incomplete blob upload"))
	}
	if t.refusal != nil && t.takes() {
		return t.voteRefused(k)
	}
	if c.srv.isStopping() && c.committing.Load() == 0 {
		c.leave()
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	switch t.state {
	case ended: // the vote before, sent without waiting for its answer, failed a moment ago
		return zeowire.StorageTransactionError(zeowire.None(), args.at(0).Clone())
	case voting:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (waiting)"))
	case voted, promised:
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("Already voting (locked)"))
	}
	t.stopTimerLocked()
	ctx, cancel := context.WithCancel(c.dead)
	t.cancel, t.done, t.awaited = cancel, make(chan struct{}), false
	first := t.state == staging // else it has the turn already
	if first {
		c.committing.Add(1)
		t.place = t.plan()
		c.store.turn.join(t.place)
		if t.place.has() && t.place.promised {
			cancel()
			close(t.done)
			t.answeredLocked(promised)
			k.replyAsReader(oidList(nil))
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

// answeredLocked begins the time that the client has until it finishes.
func (t *txn) answeredLocked(now txnState) {
	t.state = now
	if limit := t.c.srv.cfg.TransactionTimeout; limit > 0 {
		of := t.timers
		t.timer = time.AfterFunc(limit, func() { t.timeout(of) })
	}
}

// runVote votes and answers. The state is set before the answer goes out, since the
// client acts upon it.
func (t *txn) runVote(ctx context.Context, k call, first bool) {
	conflicts, err := t.tryVote(ctx, first)
	if err != nil {
		t.release()
		if !t.c.conflictOld(ctx, k, err) {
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
		t.before = t.ticket.before
	case conflicts == nil:
		now = promised
	default:
		now = resolving
		answer = zeowire.List(conflicts...)
	}
	t.answeredLocked(now)
	t.mu.Unlock()
	if t.c.old != "" {
		t.voteOld(ctx, k)
		return
	}
	k.replyNow(answer)
}

// timeout drops a client that holds the lock for too long, unless its timer was stopped.
func (t *txn) timeout(of int) {
	t.mu.Lock()
	late := t.timers == of && (t.state == voted || t.state == promised || t.state == resolving)
	t.mu.Unlock()
	if late {
		t.c.close(errTimeout)
	}
}

func (t *txn) stopTimerLocked() {
	t.timers++
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}

// tryVote returns the conflicts that the client is to resolve, or nil and the vote,
// in t. There is none if it has got a promise.
func (t *txn) tryVote(ctx context.Context, first bool) (conflicts []zeowire.Value, err error) {
	if first {
		t.takeBlobs(ctx)
		if err := t.c.store.turn.wait(ctx, t.place); err != nil {
			return nil, zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("the transaction was aborted"))
		}
		if t.place.promised {
			return nil, nil
		}
	}
	for n := 1; ; n++ {
		err := t.voteOnce(ctx)
		if err == nil {
			return nil, nil
		}
		conflicts, refusal := t.refused(ctx, err)
		if refusal != nil || len(conflicts) > 0 {
			return conflicts, refusal
		}
		if n == maxMerges {
			return nil, err
		}
	}
}

// voteOnce has the storage vote, and keeps its vote in t.
func (t *txn) voteOnce(ctx context.Context) error {
	st := t.c.store
	if st.order.lastTID() == 0 && st.tellsPython() {
		if err := t.mayBeFirst(ctx); err != nil {
			return err
		}
	}
	t.votes++
	t.meta.Foretold = t.place.promised
	tx, err := st.storage.Begin(ctx, t.meta)
	if err != nil {
		return err
	}
	if t.changed, err = t.log.replay(ctx, tx, t.votes > 1); err == nil {
		t.vote, err = tx.Vote(ctx)
	}
	if err == nil {
		t.tx = tx
		t.ticket = st.order.voted(t.c, t.vote.Last)
		t.vote.Changed = t.withMerged(t.vote.Changed)
		return nil
	}
	if abortErr := abort(tx); abortErr != nil && expected(err) {
		t.c.logger().Warn("cannot abort rejected transaction", "storage", st.name, "err", abortErr)
	}
	return err
}

// mayBeFirst refuses a transaction if another one has just decided whose database it is.
func (t *txn) mayBeFirst(ctx context.Context) error {
	if err := t.c.store.order.landed(ctx); err != nil {
		return err
	}
	if err := t.c.foreignData(t.c.store); err != "" {
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	return nil
}

// refused counts conflicts, and says what the client gets of a vote that failed: the
// conflicts that it may resolve, or an error. Neither: all were merged, so vote again.
func (t *txn) refused(ctx context.Context, err error) ([]zeowire.Value, error) {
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
	left, err := t.conflicts(ctx, conflict)
	if err != nil || len(left) > 0 {
		t.c.store.stats.conflicts.Add(1)
	}
	return left, err
}
