package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/prepared"
	"github.com/zeoraid/raidstorage/storage"
)

// Prepared transactions (rules A1-A8). Prepare replaces steps 5 to 7 of commit.go: voting on the backends,
// comparing their answers, and removing failed backends from the membership record. Vote then
// only takes the commit slot and chooses the tid. Finish queues the whole transaction on each backend,
// which votes and finishes without waiting for the others; see [flight.votePrepared]. That vote
// validates the objects again, so a mistake in Prepare can fail a finish, but cannot commit a conflict.
//
//  1. Take a share of the gate, which keeps out every other user of the commit slot (rule A2).
//  2. Take the commit slot, unless another goroutine has already decided this request in its
//     batch. Then, for all waiting requests together:
//  3. Lock their objects (rule A1).
//  4. Reserve tids (rule A6).
//  5. On all in-sync backends in parallel: validate the objects, compare the last tids and reserve
//     space (rule A3).
//
// Any result but unanimous success declines the request. The caller then votes as usual, which
// finds the same conflict or fault and handles it.
//
// Besides the conditions of CanPrepare, each of these forces an ordinary, unprepared vote:
//
//   - a conflict, even a resolvable one
//   - a blob, deletion, undo or given tid
//   - more than maxPreparedBytes, with 128 extra bytes for each object
//   - a client of ZEO 4 or package zeoclient
//   - prepared transactions that together exceed another host's max-message-size or client-memory
//
// Because a prepared transaction is written later, its finish fails if too many backends fail a health
// check or become unwritable after the vote. It may have been committed nevertheless.

const (
	// maxPrepared is the number of shares of the gate. Further requests wait.
	maxPrepared = 1024
	// maxPreparedBytes limits a prepared transaction to what a remote host buffers in memory.
	maxPreparedBytes = 4 << 20
)

// CanPrepare serves package zeoserver, as a [storage.Preparer]. A mirror prepares transactions if all
// in-sync backends are Reservers, one of them could fail without stopping commits, no recovery is
// copying, and neither the mirror nor a backend is in a pack that may remove objects.
func (m *Mirror) CanPrepare() bool {
	sessions := m.view.Load().sessions
	if canLoseBackend := len(sessions) > m.commitQuorum(); !canLoseBackend { // rule A5
		return false
	}
	if isCopyingOrPacking := m.throttle.Active() || m.packing.Load(); isCopyingOrPacking {
		return false
	}
	cannotReserve := func(s *session) bool { return !s.reserves.Load() || s.replica.Packing() }
	return !slices.ContainsFunc(sessions, cannotReserve)
}

// Prepare implements [storage.PrepareTxn].
func (t *mirrorTxn) Prepare(ctx context.Context) (ok bool, err error) {
	if state := t.state.Load(); state != txnOpen {
		return false, &TxnStateError{Op: "prepare", State: txnStateNames[state]}
	}
	m, p := t.m, &t.m.pipeline
	request := t.plan()
	if request == nil || !m.CanPrepare() || !t.acceptsExtension(ctx) {
		return false, nil
	}
	if err := t.awaitRelease(ctx); err != nil {
		t.end()
		return false, err
	}
	if err := p.enterGate(ctx, 1); err != nil {
		t.end()
		return false, err
	}
	t.preparedAt = storage.TIDFromTime(m.cfg.Clock())
	p.prepared.Request(request)
	runtime.Gosched() // lets the votes that have already arrived join the batch
	select {
	case p.slot <- struct{}{}:
		p.prepared.Decide(func(plans []storage.Plan, size int64) ([]storage.Reservation, bool, error) {
			return m.reserveAll(ctx, plans, size)
		})
		<-p.slot
		ok, err = request.Result()
	case <-request.Decided():
		ok, err = request.Result()
	case <-ctx.Done():
	case <-m.ctx.Done():
		err = ErrClosed
	}
	if err = cmp.Or(ctx.Err(), err); err != nil || !ok {
		p.leave(request)
		if err != nil {
			t.end()
		}
		return false, err
	}
	t.prepared = request
	t.trackVote()
	t.state.Store(txnPrepared)
	return true, nil
}

// plan returns the request to prepare t, or nil if t needs more than Reserve guarantees. A blob,
// for example, needs directory entries whose names depend on the tid.
func (t *mirrorTxn) plan() *prepared.Txn {
	size := int64(len(t.meta.User) + len(t.meta.Description) + len(t.meta.Extension) + (len(t.log.ops)+4)*storage.RecordOverhead)
	size += t.log.memory
	isLarge := size > maxPreparedBytes || t.log.file != nil
	hasGivenTID := t.explicit
	isEmpty := len(t.log.ops) == 0
	if isLarge || hasGivenTID || t.meta.Status != StatusNormal || isEmpty {
		return nil
	}
	plans := make([]storage.Plan, len(t.log.ops))
	for i, o := range t.log.ops {
		if o.kind != opStore && o.kind != opCheck {
			return nil
		}
		plans[i] = storage.Plan{OID: o.oid, Serial: o.serial, Check: o.kind == opCheck}
	}
	return &prepared.Txn{Plans: plans, Size: size}
}

// acceptsExtension reports whether the remote backends can send the extension of t, which they
// check in Begin.
func (t *mirrorTxn) acceptsExtension(ctx context.Context) bool {
	return len(t.meta.Extension) == 0 || !slices.ContainsFunc(t.m.view.Load().sessions, func(s *session) bool {
		return s.remote != nil && !s.serving(true).Accepts(ctx, t.meta)
	})
}

// reserveAll is the [prepared.ReserveFunc] of the mirror. The caller holds the commit slot. reserveAll returns
// an error only after a timeout, because an ordinary vote would wait for the same timeout again.
func (m *Mirror) reserveAll(ctx context.Context, plans []storage.Plan, size int64) (all []storage.Reservation, ok bool, err error) {
	newestFlight := m.pipeline.newest() // read before the view, because a flight advances the view before it ends
	view := m.view.Load()
	inDoubt := &m.inDoubt
	last := view.last
	if newestFlight != nil {
		last = newestFlight.tid
	}
	// While transactions are in flight, only the oldest may call needsResolve.
	isInDoubt := (newestFlight == nil && inDoubt.needsResolve()) || inDoubt.pending.Load() || inDoubt.foreign.Load()
	isHalted := inDoubt.stopped.Load() != nil || inDoubt.blocked.load() != nil
	if isInDoubt || isHalted {
		return nil, false, nil
	}
	isEmpty := view.last == 0
	if isEmpty || !m.covers(view) || !m.CanPrepare() {
		return nil, false, nil
	}
	m.pipeline.reserved = view.sessions
	if err := m.tids.EnsureHeadroom(ctx, view.last); err != nil {
		if ctx.Err() == nil && isTimeout(err) {
			return nil, false, unavailable(err)
		}
		return nil, false, nil
	}
	timeout := m.tunables().Timeouts.Vote
	workTime := deadline.Allowance(len(plans), 0)
	round := guard.NewRound(ctx, view.sessions, func(ctx context.Context, _ int, d guard.Direct) (storage.Reservation, error) {
		return d.Storage().(storage.Reserver).Reserve(ctx, d.Storage(), plans, size)
	}, func(late storage.Reservation, _ guard.Direct) { late.Release() })
	round.Grace = silenceOf(timeout) + workTime
	round.Need = m.tunables().WriteQuorum
	timedOut := ballot{m: m}
	for _, result := range runRound(ctx, m, "vote", round, timeout+workTime) {
		switch {
		case result.Err == nil:
			all = append(all, result.Value)
		case errors.Is(result.Err, errors.ErrUnsupported):
			result.Member.reserves.Store(false)
		case ctx.Err() == nil && isTimeout(result.Err):
			timedOut.failed = append(timedOut.failed, result.Member)
			timedOut.errs = multi.Append(timedOut.errs, result.Err)
		}
	}
	if len(timedOut.failed) == len(view.sessions) {
		timedOut.faultHanging()
		return nil, false, &UnavailableError{Need: m.tunables().WriteQuorum, Err: timedOut.errs.ErrorOrNil()}
	}
	timedOut.faultFailed()
	endsElsewhere := func(r storage.Reservation) bool { return r.Last != last }
	if len(all) < len(view.sessions) || slices.ContainsFunc(all, endsElsewhere) {
		return all, false, nil
	}
	// A transaction in flight, or a read, may have found a fault meanwhile.
	isStillValid := !inDoubt.pending.Load() && slices.Equal(m.view.Load().sessions, view.sessions)
	return all, isStillValid, nil
}

// suspects returns the sessions on which t was prepared and that the membership record still lists, but that
// have left v after a fault. It returns nil unless t is prepared, and the suspects and the sessions of v together
// are the whole in-sync set. Suspects are normally still open, because their supervisors wait for the gate.
// The caller holds the commit slot.
func (t *mirrorTxn) suspects(v *view) []*session {
	if t.prepared == nil {
		return nil
	}
	suspects := slices.DeleteFunc(slices.Clone(t.m.pipeline.reserved), func(s *session) bool {
		return !s.b.entry().InSync ||
			slices.ContainsFunc(v.sessions, func(o *session) bool { return o.b == s.b })
	})
	if !t.m.covers(&view{sessions: slices.Concat(v.sessions, suspects)}) {
		return nil
	}
	return suspects
}

// expectedVoters returns the voters of a prepared transaction, and how many of them will write it.
// A suspect writes it only if fewer than quorum backends serve, and no health check has found the suspect lost.
// An unprepared transaction likewise finishes on a backend that was faulted after its vote (rule A5).
// The other suspects are returned as voters that have already failed.
func expectedVoters(serving, suspects []*session, quorum int) (voters []voter, usable int) {
	voters = make([]voter, 0, len(serving)+len(suspects))
	for _, s := range serving {
		voters = append(voters, voter{session: s})
	}
	usable = len(serving)
	for _, s := range suspects {
		v := voter{session: s}
		if len(serving) < quorum && !s.lost.Load() {
			usable++
		} else {
			v.failed = errors.New(s.b.bareReason())
		}
		voters = append(voters, v)
	}
	return voters, usable
}

// votePrepared votes for a prepared transaction on session i. It returns the backend's transaction
// only if that may be finished without regard to the other backends (rule A8).
func (f *flight) votePrepared(i int, d guard.Direct) (Txn, error) {
	t, ctx := f.t, f.waits.Context(i)
	if !f.waits.IsPending(i) {
		return nil, context.Canceled
	}
	v, err := t.voteAt(ctx, f.sessions[i], d, t.meta)
	switch {
	case err != nil:
		return nil, err
	case v.vote.Last != t.after:
		err = &TIDOrderError{TID: t.after, Last: v.vote.Last}
	case len(v.vote.Changed) > 0:
		err = fmt.Errorf("the vote of a prepared transaction changed the objects %v", v.vote.Changed)
	case !f.waits.IsPending(i): // checked under the backend's commit lock, which resolve needs
		err = context.Canceled
	default:
		return v.txn.In(d), nil
	}
	return nil, errors.Join(err, v.txn.In(d).Abort(context.WithoutCancel(ctx)))
}
