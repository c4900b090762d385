package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
)

// The commit protocol (rules C1-C8 in docs/develop/rules.md). I is the in-sync set and W the write quorum.
//
//	Begin, Store, ...
//	  Collect the operations in an opLog. No lock is held.
//	Vote
//	  1. Stage the blobs on the backends (blob.go).
//	  2. Wait if a recovery could not otherwise catch up (rule V5, package throttle).
//	  3. Acquire the commit slot, and resolve any in-doubt transaction (rule C6).
//	  4. Choose a tid from a reserved range (rule C2).
//	  5. On all of I in parallel: begin, store and vote. Each reports its last tid.
//	  6. Compare the answers (rule C3, commit_agree.go).
//	  7. Remove failed backends from the membership record. At least W must have voted, all
//	     with the same last tid (rule C4).
//	Finish
//	  8. Finish on all voters in parallel, and wait for every one (rules C5, C7).
//	  9. Remove failed backends from the record. At least W must have finished (rule C8).
//	 10. Make the transaction visible, release the slot, and acknowledge by returning.
//
// If all backends can start a finish and wait for it later, the slot is released as soon as the
// finish is queued on each of them. pipeline.go describes the differences, and prepare.go those of
// a transaction that is prepared before its vote.
//
// Invariant: between the vote and the end of a transaction, only the completion of an earlier
// transaction can change the membership record or the visible tid.
//
// Crash points: before the first finish, nothing has changed, because backends discard a
// transaction that has only voted. After it, only part of I may hold the transaction, and startup
// or resolve makes the backends equal before anything is served. After the last finish, only the
// reply is missing.

// voteAttempts limits how often a vote restarts after unequal backends or a changed membership
// record have been resolved.
const voteAttempts = 4

// Vote implements Txn.
func (t *mirrorTxn) Vote(ctx context.Context) (Vote, error) {
	if state := t.state.Load(); state != txnOpen && state != txnPrepared {
		return Vote{}, &TxnStateError{Op: "vote", State: txnStateNames[state]}
	}
	if err := t.lock(ctx); err != nil {
		t.end()
		return Vote{}, err
	}
	v, err := t.vote(ctx)
	if err != nil {
		t.m.pipeline.unlock()
		t.end()
		return Vote{}, err
	}
	if len(t.log.ops) > 0 { // an empty vote may be a barrier during a takeover
		t.trackVote()
	}
	undone := t.undosToCheck() // after setVoted, Close may release the log
	if !t.m.pipeline.setVoted(t) {
		t.m.abortAll(ctx, t.voters)
		t.m.pipeline.unlock()
		t.end()
		return Vote{}, ErrClosed
	}
	if err := t.m.checkUndos(ctx, v.Last, undone); err != nil {
		_ = t.Abort(ctx) // it cannot fail
		return Vote{}, err
	}
	return v, nil
}

// trackVote reports the vote of t once, if the server records consistent points (rule O12).
func (t *mirrorTxn) trackVote() {
	tracker := t.m.pipeline.points.Load()
	switch {
	case tracker == nil || t.tracked != nil:
	case t.onLocked != nil: // the parts of a rewind differ in their descriptions
		t.tracked = tracker.Voted(t.meta.User, nil)
	default:
		t.tracked = tracker.Voted(t.meta.User, t.meta.Description)
	}
}

// undosToCheck returns the transactions that t undoes. A caller that supplies the tid gets the
// backends' answer, because it may be a mirror that compares it with others.
func (t *mirrorTxn) undosToCheck() (tids []TID) {
	for i := range t.log.ops {
		if o := &t.log.ops[i]; o.kind == opUndo && !t.explicit {
			tids = append(tids, o.serial)
		}
	}
	return tids
}

// lock carries out the steps of the vote up to the acquisition of the commit slot.
func (t *mirrorTxn) lock(ctx context.Context) error {
	if t.prepared != nil {
		return t.m.pipeline.lockPrepared(ctx, t.prepared)
	}
	if err := t.awaitRelease(ctx); err != nil {
		return err
	}
	t.takeBlobs(ctx)
	if t.m.throttle.Active() { // rule V5
		if err := t.m.throttle.Await(ctx, &t.ticket, t.weight()); err != nil {
			return err
		}
	}
	return t.m.pipeline.lockVote(ctx)
}

// awaitRelease waits while the server holds commits back. It precedes all locks. An empty vote does not wait, because
// it may be a barrier during a takeover.
func (t *mirrorTxn) awaitRelease(ctx context.Context) error {
	held := &t.m.inDoubt.held
	until := held.Load()
	if until == nil || len(t.log.ops) == 0 {
		return nil
	}
	select {
	case <-*until:
		held.CompareAndSwap(until, nil)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-t.m.ctx.Done():
		return ErrClosed
	}
}

// undoneWeight returns the weight of n records that an undo writes; they hold no data.
func undoneWeight(n int) int64 { return int64(n) * logcopy.RecordWeight(0, 0) }

// weight returns the size of t for the throttle, as far as it is known before the vote.
func (t *mirrorTxn) weight() int64 {
	n := logcopy.MetaWeight(t.meta)
	for i := range t.log.ops {
		o := &t.log.ops[i]
		switch o.kind {
		case opCheck:
		case opUndo:
			n += undoneWeight(1) // at least
		default:
			n += logcopy.RecordWeight(o.size, o.dataTID)
			if o.blob != nil {
				n += o.blob.bytes.Size()
			}
		}
	}
	return n
}

// end releases the transaction's resources. Its locks have already been released.
func (t *mirrorTxn) end() {
	t.state.Store(txnEnded)
	t.tracked.End(0)
	t.m.throttle.Settle(&t.ticket, false)
	t.log.release()
}

// vote retries until the backends agree. The caller holds the commit slot.
func (t *mirrorTxn) vote(ctx context.Context) (Vote, error) {
	if t.onLocked != nil {
		if err := t.onLocked(ctx); err != nil {
			return Vote{}, err
		}
	}
	if len(t.log.ops) == 0 { // callers use an empty vote as a barrier to learn an earlier outcome
		if err := t.m.pipeline.drain(ctx); err != nil {
			return Vote{}, err
		}
	}
	var last error
	for range voteAttempts {
		before, err := t.m.pipeline.predecessor(ctx, t)
		if err != nil {
			return Vote{}, err
		}
		// A listed backend that cannot take part must first leave the membership record (rule C4),
		// regardless of which operation noticed its failure. A prepared transaction may need the
		// backend, and decides that in its vote (rule A5).
		if before == nil && (t.m.inDoubt.needsResolve() || t.prepared == nil && !t.m.covers(t.m.view.Load())) {
			if err := t.m.inDoubt.resolve(ctx); err != nil {
				return Vote{}, err
			}
		}
		v, again, err := t.voteOnce(ctx, before)
		if err == nil || !again {
			return v, err
		}
		last = err
	}
	return Vote{}, last
}

// voteOnce makes one attempt to vote. before is the preceding transaction in flight, or nil. again
// reports whether another attempt may succeed.
func (t *mirrorTxn) voteOnce(ctx context.Context, before *flight) (v Vote, again bool, err error) {
	m := t.m
	if stopped := m.inDoubt.stopped.Load(); stopped != nil {
		return Vote{}, false, stopped
	}
	if err := m.inDoubt.blocked.load(); err != nil {
		return Vote{}, false, &UnavailableError{Err: err}
	}
	view := m.view.Load()
	after := view.last
	var suspects []*session
	if before != nil {
		if !slices.Equal(view.sessions, before.sessions) { // rule L4: before was started on all of I
			return Vote{}, true, errVoteAgain
		}
		after = before.tid // rule L7
	} else if !m.covers(view) { // a read has just found a failed backend
		if suspects = t.suspects(view); len(suspects) == 0 {
			return Vote{}, true, m.inDoubt.retryVote(errors.New("an in-sync backend is not participating in the commit"))
		}
	}
	var voters []voter
	usable := len(view.sessions)
	if t.prepared != nil {
		voters, usable = expectedVoters(view.sessions, suspects, m.commitQuorum())
	}
	if usable < m.tunables().WriteQuorum {
		return Vote{}, false, &UnavailableError{InSync: usable, Need: m.tunables().WriteQuorum}
	}
	if err := t.undoable(); err != nil {
		return Vote{}, false, err
	}
	meta := t.meta
	if err := t.chooseTID(ctx, &meta, after); err != nil {
		return Vote{}, false, err
	}
	if t.prepared == nil {
		if voters, again, err = t.voteRound(ctx, meta, view, before, after); err != nil {
			return Vote{}, again, err
		}
	}
	if before != nil && !slices.Equal(m.view.Load().sessions, view.sessions) {
		// A backend has just left, and its entry in the record may not cover this tid.
		m.abortAll(ctx, voters)
		return Vote{}, true, errVoteAgain
	}
	t.meta, t.after, t.voters = meta, after, voters
	if changed := voters[0].vote.Changed; len(changed) > 0 { // only the vote reveals the records of an undo
		t.m.throttle.Grows(&t.ticket, undoneWeight(len(changed)-t.log.undos()))
	}
	return Vote{Changed: voters[0].vote.Changed, Last: after, TID: meta.TID}, false, nil
}

// voteRound votes on the sessions of v, and returns the voters to finish with. After an error, none
// holds its commit lock, and again reports whether another attempt may succeed.
func (t *mirrorTxn) voteRound(ctx context.Context, meta Meta, v *view, before *flight, after TID) (voters []voter, again bool, err error) {
	m := t.m
	results := commitRound(ctx, t, "vote", v.sessions, m.tunables().Timeouts.Vote,
		func(ctx context.Context, i int, d guard.Direct) (voter, error) {
			return t.voteAt(ctx, v.sessions[i], d, meta)
		},
		func(late voter, d guard.Direct) { late.txn.In(d).Abort(context.WithoutCancel(ctx)) })
	if before != nil && !unanimous(after, results) {
		if err := m.pipeline.drainBeforeArbitration(ctx, v, results); err != nil {
			return nil, err == errVoteAgain, err
		}
	}
	if voters, err = m.arbitrate(ctx, &t.log, after, results); err != nil {
		m.abortAll(ctx, voters)
		return nil, m.inDoubt.needsResolve(), err // nothing is in flight
	}
	if t.log.blobs {
		m.ClearWarning(warningUploads, "")
	}
	if t.explicit {
		if err := m.tids.Claim(ctx, meta.TID); err != nil {
			m.abortAll(ctx, voters)
			return nil, false, unavailable(err)
		}
	}
	return voters, false, nil
}

// commitQuorum returns how many backends must serve for commits to continue after a fault.
func (m *Mirror) commitQuorum() int { return max(m.tunables().WriteQuorum, m.floor()) }

// undoable rejects undos that packed and unpacked backends would answer differently (rule K5). The
// caller holds the commit slot, so the check applies from the cut of a pack on.
func (t *mirrorTxn) undoable() error {
	for i := range t.log.ops {
		o := &t.log.ops[i]
		switch {
		case o.kind != opUndo:
		case o.serial <= t.m.membership().PackHorizon:
			reason := fmt.Sprintf("transaction is not later than the pack time %v", t.m.membership().PackHorizon)
			return &UndoError{TID: o.serial, Reason: reason}
		case t.m.membership().mayBePackedDifferently(), t.m.pipeline.noUndo.Load():
			return &UndoError{TID: o.serial, Reason: "a pack is in progress or did not complete on all backends"}
		}
	}
	return nil
}

// covers reports whether v has exactly the backends that the record lists as in sync. Only then
// does a commit on v reach all of I. The caller holds the commit slot.
func (m *Mirror) covers(v *view) bool {
	backends := m.membership().Backends
	return len(v.sessions) == backends.CountInSync() && !slices.ContainsFunc(v.sessions, func(s *session) bool {
		return !backends.IsInSync(s.b.cfg.Name)
	})
}

func (t *mirrorTxn) chooseTID(ctx context.Context, meta *Meta, last TID) error {
	if t.explicit {
		if meta.TID <= last {
			return &TIDOrderError{TID: meta.TID, Last: last}
		}
		return nil // the tid is claimed after all backends have accepted it
	}
	var err error
	if t.prepared != nil {
		meta.TID, err = t.m.tids.NextReserved(ctx, last, t.preparedAt)
	} else {
		meta.TID, err = t.m.tids.Next(ctx, last)
	}
	return unavailable(err)
}

// unavailable wraps an error of the membership store that occurred before anything was committed.
func unavailable(err error) error {
	if err == nil {
		return nil
	}
	return &UnavailableError{Err: fmt.Errorf("membership store: %w", err)}
}

// voteAt replays the transaction on s and votes. It runs on the session's worker.
func (t *mirrorTxn) voteAt(ctx context.Context, s *session, d guard.Direct, meta Meta) (voter, error) {
	if !t.log.acquire() {
		return voter{}, context.Canceled // the transaction ended while this call was queued
	}
	defer t.log.release()
	txn, err := d.Storage().Begin(ctx, meta)
	if err != nil {
		return voter{}, err
	}
	if err := t.log.replay(ctx, s, d, meta, txn); err != nil {
		txn.Abort(context.WithoutCancel(ctx)) // err is the more useful error
		return voter{}, err
	}
	vote, err := txn.Vote(ctx)
	if err != nil {
		return voter{}, err
	}
	return voter{session: s, txn: guard.Hold(txn), vote: vote}, nil
}

// abortAll aborts the voters' transactions to release their commit locks. A failed abort is a
// fault, because only reopening the storage is then sure to release the lock.
func (m *Mirror) abortAll(ctx context.Context, voters []voter) {
	if len(voters) == 0 || voters[0].txn.IsZero() { // a prepared transaction holds no lock on them
		return
	}
	sessions := make([]*session, len(voters))
	for i, v := range voters {
		sessions[i] = v.session
	}
	ctx = context.WithoutCancel(ctx)
	timeout := m.tunables().Timeouts.Finish
	r := guard.NewRound(ctx, sessions, func(ctx context.Context, i int, d guard.Direct) (struct{}, error) {
		return struct{}{}, voters[i].txn.In(d).Abort(ctx)
	}, nil)
	r.Grace, r.Need = silenceOf(timeout), 1
	for _, r := range runRound(ctx, m, "abort", r, timeout) {
		if r.Err != nil {
			r.Member.fault(r.Err)
		}
	}
}

// Abort implements Txn.
func (t *mirrorTxn) Abort(ctx context.Context) error {
	switch {
	case t.state.CompareAndSwap(txnVoted, txnEnded):
		t.tracked.End(0)
		t.m.abortAll(ctx, t.voters)
		t.m.pipeline.unlock()
		t.m.throttle.Settle(&t.ticket, false)
		t.log.release()
	case t.state.CompareAndSwap(txnPrepared, txnEnded):
		t.tracked.End(0)
		t.m.pipeline.leave(t.prepared)
		t.log.release()
	case t.state.CompareAndSwap(txnOpen, txnEnded):
		t.log.release()
	}
	return nil
}

// Finish implements Txn. If ctx is done while the backends finish, it returns an
// *OutcomeUnknownError at once, and the commit continues in the background.
func (t *mirrorTxn) Finish(ctx context.Context) (TID, error) {
	if err := ctx.Err(); err != nil && t.state.Load() == txnVoted { // nothing has been sent, so abort
		return 0, errors.Join(err, t.Abort(ctx))
	}
	if !t.state.CompareAndSwap(txnVoted, txnEnded) {
		if t.m.ctx.Err() != nil {
			return 0, ErrClosed
		}
		return 0, &TxnStateError{Op: "finish", State: txnStateNames[t.state.Load()]}
	}
	if t.log.repeats() { // the commit slot is held
		t.m.pipeline.repeated.Store(uint64(t.meta.TID))
	}
	proceed := context.WithoutCancel(ctx)
	f := t.m.pipeline.startFinish(proceed, t) // start now: the next transaction is waiting for the slot
	done := make(chan error, 1)
	var reported atomic.Bool // set by the side that decides the caller's result
	run := func() {
		err := t.m.finish(proceed, t, f, func(err error) {
			switch waiting := reported.CompareAndSwap(false, true); {
			case err != nil:
			case waiting:
				t.m.notifyDirect(ctx, t)
			default: // the caller received an unknown outcome
				t.m.notify(t.invalidation())
			}
		})
		t.m.throttle.Settle(&t.ticket, true)
		t.log.release()
		done <- err
	}
	if ctx.Done() == nil {
		run() // the wait cannot be canceled, so no goroutine is needed
	} else if !t.m.run(run) {
		run()
	}
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		if reported.CompareAndSwap(false, true) {
			return 0, &OutcomeUnknownError{TID: t.meta.TID, Err: ctx.Err()}
		}
		err = <-done // the outcome is about to arrive
	}
	if err != nil {
		return 0, err
	}
	return t.meta.TID, nil
}

// invalidation returns the objects that the voted transaction changes.
func (t *mirrorTxn) invalidation() Invalidation {
	oids := slices.Clone(t.voters[0].vote.Changed)
	for _, o := range t.log.ops {
		if o.kind != opCheck && o.kind != opUndo {
			oids = append(oids, o.oid)
		}
	}
	slices.Sort(oids)
	return Invalidation{TID: t.meta.TID, OIDs: slices.Compact(oids)}
}

// finish carries out rules C5 to C8. f is the flight of t. If f is nil, t still holds the commit
// slot, and finish releases it. ended is called with the outcome before any later transaction
// completes.
func (m *Mirror) finish(ctx context.Context, t *mirrorTxn, f *flight, ended func(error)) error {
	t.trackVote()
	t.tracked.Finishing()
	defer t.tracked.End(0) // unless it was concluded
	if f == nil {
		if err := m.pipeline.drainBeforeFinish(ctx, t); err != nil {
			m.pipeline.unlock()
			return err
		}
		f = m.pipeline.startFinish(ctx, t)
	}
	if f != nil {
		return m.pipeline.awaitFinish(ctx, f, ended)
	}
	defer m.pipeline.unlock()
	sessions := t.sessions()
	t.finishing = time.Now()
	results := commitRound(ctx, t, "finish", sessions, m.tunables().Timeouts.Finish,
		func(ctx context.Context, i int, d guard.Direct) (none struct{}, err error) {
			return none, t.finishAt(ctx, sessions[i], t.voters[i].txn.In(d))
		}, nil)
	errs := make([]error, len(results))
	for i, r := range results {
		errs[i] = r.Err
	}
	err := m.conclude(ctx, t, errs)
	ended(err)
	return err
}

// finishAt finishes txn, which is t on s, and waits for the result.
func (t *mirrorTxn) finishAt(ctx context.Context, s *session, txn Txn) error {
	got, err := txn.Finish(ctx)
	t.countFinish(s)
	if err == nil && got != t.meta.TID {
		return &ContradictionError{Op: "finish " + t.meta.TID.String(), Answers: map[string]string{s.b.cfg.Name: got.String()}}
	}
	return err
}

// countFinish records how long s has taken to finish t, even if it has failed or has been dropped meanwhile.
func (t *mirrorTxn) countFinish(s *session) { s.b.finishTimes.Observe(time.Since(t.finishing)) }

// conclude decides the outcome of t from the voters' finish errors (rule C8). Either the commit
// slot is held and nothing is in flight, or t is the oldest transaction in flight.
func (m *Mirror) conclude(ctx context.Context, t *mirrorTxn, errs []error) error {
	tid := t.meta.TID
	t.tracked.End(tid) // even if the outcome is unknown
	var finished, failed []*session
	var reasons *multierror.Error
	for i, v := range t.voters {
		inSync := m.membership().Backends.IsInSync(v.session.b.cfg.Name) // rule L4
		switch {
		case errs[i] != nil:
			reasons = multi.Append(reasons, errs[i])
			if !v.session.dead.Load() {
				v.session.fault(errs[i])
			}
			if inSync {
				failed = append(failed, v.session)
				if order, ok := errors.AsType[*TIDOrderError](errs[i]); ok && order.Last > t.after {
					m.ledger.seen[v.session.b] = order.Last // another program wrote it, so no recovery may truncate it (rule V2)
				}
			}
		case inSync:
			finished = append(finished, v.session)
		}
	}
	if earlier := m.inDoubt.reason(); earlier != nil { // rule L3
		m.inDoubt.tids[tid] = true
		return &OutcomeUnknownError{TID: tid, Err: fmt.Errorf("the outcome of an earlier transaction is also unknown: %v", earlier)}
	}
	// Rule C8: do not acknowledge with fewer than W replicas, or unless the record lists exactly
	// the backends that hold them, even though the transaction may turn out to be committed.
	if len(finished) < m.tunables().WriteQuorum {
		err := reasons.ErrorOrNil()
		if err == nil {
			err = errors.New("too few backends remain in sync")
		}
		m.inDoubt.add(tid, err)
		return &OutcomeUnknownError{TID: tid, Err: err}
	}
	if len(failed) > 0 {
		if err := m.ledger.dropSessions(ctx, failed, reasons.Error()); err != nil {
			m.inDoubt.add(tid, err)
			return &OutcomeUnknownError{TID: tid, Err: multi.Append(reasons, err)}
		}
	}
	for _, s := range finished {
		s.b.commits.Add(1)
	}
	m.oids.Raise(t.log.maxOID)
	m.committed.Add(1)
	m.ledger.advanceCheckpoint(t)
	m.countBytes(t)
	m.advance(tid)
	return nil
}
