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
	goesOn := context.WithoutCancel(ctx)
	f := t.m.pipeline.takeOff(goesOn, t) // now, as the next one waits for the slot
	done := make(chan error, 1)
	var told atomic.Bool // the caller has its answer, or takes the one in done
	run := func() {
		err := t.m.finish(goesOn, t, f, func(err error) {
			if !told.CompareAndSwap(false, true) && err == nil {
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
		if told.CompareAndSwap(false, true) {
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
		if err := m.pipeline.landToFinish(ctx, t); err != nil {
			m.pipeline.unlock()
			return err
		}
		f = m.pipeline.takeOff(ctx, t)
	}
	if f != nil {
		return m.pipeline.land(ctx, f, ended)
	}
	defer m.pipeline.unlock()
	sessions := t.sessions()
	results := commitRound(ctx, t, "finish", sessions, m.tuned().Timeouts.Finish,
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
	if m.doubts.unresolved != nil { // L3
		m.doubts.tids[tid] = true
		return &OutcomeUnknownError{TID: tid, Err: fmt.Errorf("the outcome of an earlier transaction is also unknown: %v", m.doubts.unresolved)}
	}
	// C8: fewer than W copies, or a record that does not say who has them, is no
	// acknowledgement, even though the transaction may turn out to be committed.
	if len(finished) < m.tuned().WriteQuorum {
		err := reasons.ErrorOrNil()
		if err == nil {
			err = errors.New("too few backends remain in sync")
		}
		m.doubts.add(tid, err)
		return &OutcomeUnknownError{TID: tid, Err: err}
	}
	if len(failed) > 0 {
		if err := m.ledger.dropSessions(ctx, failed, reasons.Error()); err != nil {
			m.doubts.add(tid, err)
			return &OutcomeUnknownError{TID: tid, Err: multi.Append(reasons, err)}
		}
	}
	for _, s := range finished {
		s.b.commits.Add(1)
	}
	m.oids.raise(t.log.maxOID)
	m.committed.Add(1)
	m.ledger.keepMark(t)
	m.weigh(t)
	m.advance(tid)
	return nil
}
