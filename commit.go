package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/multi"
)

// A commit (docs/rules.md, C1-C8):
//
//	caller    Begin, Store, ...                 collected in an opLog, no lock held
//	caller    Vote:   copy blobs to the backends (blob.go)
//	                  wait while a recovery would not catch up (V5, see throttle.go)
//	                  take the commit slot
//	                  resolve, if an earlier outcome is in doubt (C6)
//	                  choose a tid from a reserved range (C2)
//	  all of I, in parallel: begin, stores, vote; the answer tells the last tid
//	                  compare the answers (C3, see commit_agree.go)
//	                  drop who failed: the rest has voted and has equal last tids;
//	                  at least W of them; the record first (C4)
//	caller    Finish: all that voted, in parallel: finish
//	                  wait until each has finished or failed (C5, C7)
//	                  drop who failed: at least W have finished; the record first (C8)
//	                  make it visible, free the slot, return: the acknowledgement
//
// Where all backends can start a finish and wait for it later, the slot is free as
// soon as it is each one's next call; what is different then is in pipeline.go.
//
// Invariant: between Vote and the end of the transaction nothing else changes the
// record or what is visible, but the end of an earlier one. Crash points: before the
// first finish nothing happened
// (backends forget a voted transaction); after it some of I may hold the
// transaction and others not, which start-up or resolve evens out before anything
// is served; after the last nothing is missing but the reply.

// voteAttempts bounds how often a vote starts over because the backends turned out
// to be unequal, or the record moved, and were put right.
const voteAttempts = 4

// Vote implements Txn.
func (t *mirrorTxn) Vote(ctx context.Context) (Vote, error) {
	if state := t.state.Load(); state != txnOpen {
		return Vote{}, &TxnStateError{Op: "vote", State: txnStateNames[state]}
	}
	t.takeBlobs(ctx)
	if err := t.m.throttle.await(ctx, t); err != nil { // V5
		t.end()
		return Vote{}, err
	}
	if err := t.m.pipeline.lockVote(ctx); err != nil {
		t.end()
		return Vote{}, err
	}
	v, err := t.vote(ctx)
	if err != nil {
		t.m.pipeline.unlock()
		t.end()
		return Vote{}, err
	}
	if !t.m.pipeline.setVoted(t) {
		t.m.abortAll(ctx, t.voters)
		t.m.pipeline.unlock()
		t.end()
		return Vote{}, ErrClosed
	}
	return v, nil
}

// end forgets the transaction; its locks are free already.
func (t *mirrorTxn) end() {
	t.state.Store(txnEnded)
	t.m.throttle.settle(t, false)
	t.log.release()
}

// vote tries until the backends agree. The commit slot is held.
func (t *mirrorTxn) vote(ctx context.Context) (Vote, error) {
	if len(t.log.ops) == 0 { // who does not know how an earlier one has ended looks behind such a vote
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
		// A backend of the record that does not take part must leave it first (C4),
		// whoever found out that it fails.
		if before == nil && (t.m.inDoubt.unresolved != nil || !t.m.covers(t.m.view.Load())) {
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

// voteOnce makes one attempt, behind the flight before, if that is not nil, and tells
// whether another one may succeed.
func (t *mirrorTxn) voteOnce(ctx context.Context, before *flight) (v Vote, again bool, err error) {
	m := t.m
	if stopped := m.inDoubt.stopped.Load(); stopped != nil {
		return Vote{}, false, stopped
	}
	view := m.view.Load()
	after := view.last
	if before != nil {
		if !slices.Equal(view.sessions, before.sessions) { // L4: all that before was started on, which is all of I
			return Vote{}, true, errVoteAgain
		}
		after = before.tid // L7
	} else if !m.covers(view) { // a read has found out meanwhile that one of them fails
		m.inDoubt.unresolved = errors.New("an in-sync backend is not participating in the commit")
		return Vote{}, true, m.inDoubt.unresolved
	}
	if len(view.sessions) < m.tunables().WriteQuorum {
		return Vote{}, false, &UnavailableError{InSync: len(view.sessions), Need: m.tunables().WriteQuorum}
	}
	if err := t.undoable(); err != nil {
		return Vote{}, false, err
	}
	meta := t.meta
	if err := t.chooseTID(ctx, &meta, after); err != nil {
		return Vote{}, false, err
	}
	results := commitRound(ctx, t, "vote", view.sessions, m.tunables().Timeouts.Vote,
		func(ctx context.Context, _ int, s *session) (voter, error) { return t.voteAt(ctx, s, meta) },
		func(late voter) { late.txn.Abort(context.WithoutCancel(ctx)) })
	if before != nil && !unanimous(after, results) {
		if err := m.pipeline.drainBeforeArbitration(ctx, view, results); err != nil {
			return Vote{}, err == errVoteAgain, err
		}
	}
	voters, err := m.arbitrate(ctx, &t.log, after, results)
	if err != nil {
		m.abortAll(ctx, voters)
		return Vote{}, m.inDoubt.unresolved != nil, err // nothing is in flight
	}
	if t.explicit {
		if err := t.m.tids.claim(ctx, meta.TID); err != nil {
			m.abortAll(ctx, voters)
			return Vote{}, false, unavailable(err)
		}
	}
	if before != nil && !slices.Equal(m.view.Load().sessions, view.sessions) {
		// One has just left, perhaps with a record that knows of no tid as late as this one.
		m.abortAll(ctx, voters)
		return Vote{}, true, errVoteAgain
	}
	t.meta, t.voters = meta, voters
	t.m.throttle.undoes(t, voters[0].vote.Changed)
	return Vote{Changed: voters[0].vote.Changed, Last: after, TID: meta.TID}, false, nil
}

// undoable refuses what backends that are packed, or not, would answer differently
// (K5). The commit slot is held, so it holds from the cut of a pack on.
func (t *mirrorTxn) undoable() error {
	for i := range t.log.ops {
		o := &t.log.ops[i]
		switch {
		case o.kind != opUndo:
		case o.serial <= t.m.ledger.current().PackHorizon:
			return &UndoError{TID: o.serial, Reason: fmt.Sprintf("transaction is not later than the pack time %v", t.m.ledger.current().PackHorizon)}
		case t.m.ledger.current().uneven(), t.m.pipeline.noUndo.Load():
			return &UndoError{TID: o.serial, Reason: "a pack is in progress or did not complete on all backends"}
		}
	}
	return nil
}

// covers tells whether v has exactly the backends that the record names: only then
// a commit over v reaches all of I. The commit slot is held.
func (m *Mirror) covers(v *view) bool {
	return len(v.sessions) == len(m.ledger.current().InSync) && !slices.ContainsFunc(v.sessions, func(s *session) bool {
		return !slices.Contains(m.ledger.current().InSync, s.b.cfg.Name)
	})
}

func (t *mirrorTxn) chooseTID(ctx context.Context, meta *Meta, last TID) error {
	if t.explicit {
		if meta.TID <= last {
			return &TIDOrderError{TID: meta.TID, Last: last}
		}
		return nil // claimed when all have accepted it
	}
	tid, err := t.m.tids.next(ctx, last)
	meta.TID = tid
	return unavailable(err)
}

// unavailable is for a register that fails while nothing has been committed.
func unavailable(err error) error {
	if err == nil {
		return nil
	}
	return &UnavailableError{Err: fmt.Errorf("membership store: %w", err)}
}

// voteAt runs the whole transaction up to its vote at one backend, on its worker.
func (t *mirrorTxn) voteAt(ctx context.Context, s *session, meta Meta) (voter, error) {
	if !t.log.acquire() {
		return voter{}, context.Canceled // the transaction ended while this call waited
	}
	defer t.log.release()
	txn, err := s.storage.Begin(ctx, meta)
	if err != nil {
		return voter{}, err
	}
	if err := t.log.replay(ctx, s, meta, txn); err != nil {
		txn.Abort(context.WithoutCancel(ctx)) // err says more
		return voter{}, err
	}
	vote, err := txn.Vote(ctx)
	if err != nil {
		return voter{}, err
	}
	return voter{session: s, txn: txn, vote: vote}, nil
}

// abortAll frees the locks of voters. Who cannot abort is not to be trusted with
// its lock; a new session will do.
func (m *Mirror) abortAll(ctx context.Context, voters []voter) {
	if len(voters) == 0 {
		return
	}
	sessions := make([]*session, len(voters))
	for i, v := range voters {
		sessions[i] = v.session
	}
	ctx = context.WithoutCancel(ctx)
	timeout := m.tunables().Timeouts.Finish
	r := newRound(ctx, sessions, timeout, func(ctx context.Context, i int, _ *session) (struct{}, error) {
		return struct{}{}, voters[i].txn.Abort(ctx)
	}, nil)
	r.grace, r.need = silenceOf(timeout), 1
	for _, r := range r.run(ctx, m, "abort") {
		if r.err != nil {
			r.session.fault(r.err)
		}
	}
}

// Abort implements Txn.
func (t *mirrorTxn) Abort(ctx context.Context) error {
	switch {
	case t.state.CompareAndSwap(txnVoted, txnEnded):
		t.m.abortAll(ctx, t.voters)
		t.m.pipeline.unlock()
		t.m.throttle.settle(t, false)
		t.log.release()
	case t.state.CompareAndSwap(txnOpen, txnEnded):
		t.log.release()
	}
	return nil
}

// Finish implements Txn. If ctx ends while backends finish, it returns
// *OutcomeUnknownError at once and the commit goes on without the caller.
func (t *mirrorTxn) Finish(ctx context.Context) (TID, error) {
	if err := ctx.Err(); err != nil && t.state.Load() == txnVoted { // nothing was sent yet: a plain abort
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
	f := t.m.pipeline.startFinish(proceed, t) // now, as the next one waits for the slot
	done := make(chan error, 1)
	var reported atomic.Bool // the caller has its answer, or takes the one in done
	run := func() {
		err := t.m.finish(proceed, t, f, func(err error) {
			if !reported.CompareAndSwap(false, true) && err == nil {
				t.m.notify(t.invalidation()) // the caller was told that the outcome is unknown
			}
		})
		t.m.throttle.settle(t, true)
		t.log.release()
		done <- err
	}
	if ctx.Done() == nil {
		run() // nothing can end the wait but the end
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
		err = <-done // it comes at this moment
	}
	if err != nil {
		return 0, err
	}
	return t.meta.TID, nil
}

// invalidation tells what the transaction, which has voted, changes.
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

// finish carries out steps C5 to C8. If t is not in flight yet, as f, it holds the commit slot, and
// frees it. ended is called with the outcome before a later transaction ends.
func (m *Mirror) finish(ctx context.Context, t *mirrorTxn, f *flight, ended func(error)) error {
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
	results := commitRound(ctx, t, "finish", sessions, m.tunables().Timeouts.Finish,
		func(ctx context.Context, i int, s *session) (TID, error) {
			got, err := t.voters[i].txn.Finish(ctx)
			if err == nil && got != t.meta.TID {
				err = &ContradictionError{Op: "finish " + t.meta.TID.String(), Answers: map[string]string{s.b.cfg.Name: got.String()}}
			}
			return got, err
		}, nil)
	errs := make([]error, len(results))
	for i, r := range results {
		errs[i] = r.err
	}
	err := m.conclude(ctx, t, errs)
	ended(err)
	return err
}

// conclude is C8: errs are what the voters' finishes said. The commit slot is held and
// nothing else is in flight, or t is the oldest that is.
func (m *Mirror) conclude(ctx context.Context, t *mirrorTxn, errs []error) error {
	tid := t.meta.TID
	var finished, failed []*session
	var reasons *multierror.Error
	for i, v := range t.voters {
		inSync := slices.Contains(m.ledger.current().InSync, v.session.b.cfg.Name) // L4: else dropped for an earlier one
		switch {
		case errs[i] != nil:
			reasons = multi.Append(reasons, errs[i])
			if !v.session.dead.Load() {
				v.session.fault(errs[i])
			}
			if inSync {
				failed = append(failed, v.session)
			}
		case inSync:
			finished = append(finished, v.session)
		}
	}
	if m.inDoubt.unresolved != nil { // L3
		m.inDoubt.tids[tid] = true
		return &OutcomeUnknownError{TID: tid, Err: fmt.Errorf("the outcome of an earlier transaction is also unknown: %v", m.inDoubt.unresolved)}
	}
	// C8: fewer than W copies, or a record that does not say who has them, is no
	// acknowledgement, even though the transaction may turn out to be committed.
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
	m.oids.raise(t.log.maxOID)
	m.committed.Add(1)
	m.ledger.advanceCheckpoint(t)
	m.countBytes(t)
	m.advance(tid)
	return nil
}
