package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/prepared"
	"github.com/zeoraid/raidstorage/storage"
)

// This file pipelines commits, which enables group commit on the backends.
//
// A commit to files spends nearly all its time in fsync. If every in-sync backend is a
// FinishStarter, the commit slot is released as soon as the finish is queued on each backend's
// worker. The next transaction then votes while the previous one is being written, and several
// share one fsync. A transaction is in flight from then until it completes by rules C7 and C8:
//
//	holding the slot  Vote, behind the newest transaction in flight.
//	holding the slot  Queue the finish on all voters, and release the slot.
//	no lock           Wait for all voters, with a timeout per transaction (rules C7, L8).
//	in tid order      Drop failed backends, and acknowledge or not (rule C8).
//
// With any other backend in sync, serial commits run one at a time. Each rule below ends with the
// history that goes wrong without it. tests/models/commitmodel found those of L1 to L7, and of A8. T1
// and T2 are transactions, and B1 to B3 are backends.
//
//   - L1: A backend's log has no gaps. A durable transaction implies that all which were started
//     before it are durable. FinishStarter guarantees this, and since a vote holds the backend's
//     commit lock, T2 can vote only after the finish of T1 has started. For a prepared transaction,
//     rule A8 checks that. (B1 keeps only T2 and B2 keeps both: the logs diverge.)
//   - L2: Transactions complete one at a time, in tid order, each once every listed backend has
//     made it durable or has been dropped. Only then, and in that order, are they acknowledged,
//     made visible and announced. (T2 is acknowledged, but T1, on which it is based, is lost. Or
//     T1 becomes visible when only B1 has it, and B1 is lost.)
//   - L3: If an outcome is unknown, so are the outcomes of all later transactions in flight, and
//     a later one that has only voted is aborted. No finish starts until resolve has run (rule
//     C6). (T1 is in doubt and T2 starts: B1 appends T2 after T1, and B2 without it.)
//   - L4: A backend that was dropped for one transaction counts for no later one, whatever it
//     reports. (W=2. B2 is dropped for T1, T2 reaches B1 and B2, and B3 fails: T2 is acknowledged
//     with one listed replica.)
//   - L5: Listed backends differ by at most limits.PipelineDepth trailing transactions, and
//     resolve rolls all of them forward, in order. (Copying only the last makes the logs diverge.)
//   - L6: Every other user of the commit slot (resolve, the last step of a recovery, the cut of a
//     pack, Change, Disable, Close) also waits until nothing is in flight, even if the outcome is
//     already clear. (B2 joins at the visible tid while T1 is in flight, and gets T2 without T1.
//     Or resolve makes T2 visible while B2 is still writing it, and B2 crashes without it.)
//   - L7: A vote is checked against the end of the log, not the visible tid: each backend reports
//     the newest transaction in flight as its last. Any result but a unanimous vote waits, holding
//     the backends' locks, until the pipeline has drained. A conflict therefore never names a
//     revision that the client cannot load, and failures are judged as if nothing overlapped. An
//     undo reads the log, so it drains the pipeline before it votes.
//   - L8: The timeout of a call starts when the transactions in flight ahead of it have completed.
//     A backend that failed for them fails the call at once. (A slow backend is dropped for its
//     backlog, or a hung one costs a timeout for each transaction.)
//
// An abort needs no rule: it leaves nothing behind, and the next transaction votes on the same
// tail. Reads use the visible tid (rule R1), regardless of what the backends hold beyond it.
//
// Crash points are as in commit.go. After a crash, each backend holds a prefix of the transactions
// in flight, which by rules L1 and L2 includes all that were acknowledged.
//
// The model checker found no violation in these configurations:
//
//	                        crashes            faults
//	backends W txns depth   backend  mirror    backend  store    states
//	2        1 4    3       1        1         2        1        720,402
//	2        2 4    3       1        2         2        1        687,287
//	2        1 3    3       2        2         2        2        761,238
//	3        1 3    3       1        1         1        1        252,847
//	3        2 3    3       1        1         2        1        855,096
//
// Nor did it with prepared and serial transactions mixed:
//
//	2        1 3    3       1        1         2        1        1,048,795
//	3        2 3    3       0        0         2        1        1,133,155

// pipeline orders commits.
type pipeline struct {
	m *Mirror
	// slot is the commit slot, a mutex that can be acquired with a context. A commit holds it from
	// choosing its tid until it is acknowledged or in flight (rule C1). Every other change of the
	// membership record or the visible tid holds it too. While transactions are in flight, the
	// oldest of them owns the state that the slot guards.
	slot chan struct{}
	// gate is a FIFO reader-writer lock that is taken before the slot (rule A2). A prepared
	// transaction holds one share until its finish starts. Every other user of the slot holds all.
	gate         *semaphore.Weighted
	prepared     prepared.Set
	holder       *prepared.Txn // the prepared transaction that holds the slot, or nil; guarded by the slot
	resumePacing func()        // for the job that holds the slot, or nil; guarded by the slot
	reserved     []*session    // all of I when transactions were last prepared; guarded by the slot

	// The fields below are guarded by Mirror.mu.
	voted   *mirrorTxn // the last transaction that voted
	flights []*flight  // oldest first; the slice is replaced, never modified

	// repeated is the tid of the last finishing transaction that repeats earlier data, by an undo
	// or a Restore. It is written with the commit slot held.
	repeated atomic.Uint64
	// noUndo rejects undos during the last attempt of a pack that undos have forced to restart.
	noUndo atomic.Bool
	// lastRewind is the tid of the last rewind that voted. It is written with the commit slot held.
	lastRewind atomic.Uint64
	// points is nil unless the server has several mirrors.
	points atomic.Pointer[points.Mirror]
	// startedAt is the last tid at startup. It does not change afterwards.
	startedAt TID
}

// flight is a transaction in flight.
type flight struct {
	t        *mirrorTxn
	tid      TID
	before   *flight                                   // the previous transaction in flight, until this one has waited for it (rule L8)
	sessions []*session                                // the sessions on which the finish was started
	waits    *guard.Round[*session, struct{}]          // completes when each session has finished or failed
	waiting  []guard.Held[func(context.Context) error] // the results of StartFinish
	errs     []error                                   // the result for each session; set before done is closed
	done     chan struct{}                             // closed when the transaction has completed
}

// lockVote acquires the commit slot once no transaction is prepared. Other transactions may still
// be in flight.
func (p *pipeline) lockVote(ctx context.Context) error {
	err := p.enterGate(ctx, maxPrepared)
	if err == nil {
		if err = p.lockSlot(ctx); err != nil {
			p.gate.Release(maxPrepared)
		}
	}
	return err
}

// lockPrepared acquires the commit slot for t. After an error, t is no longer prepared.
func (p *pipeline) lockPrepared(ctx context.Context, t *prepared.Txn) error {
	if err := p.lockSlot(ctx); err != nil {
		p.leave(t)
		return err
	}
	p.holder = t
	return nil
}

// leave releases the locks of t, other than the commit slot.
func (p *pipeline) leave(t *prepared.Txn) {
	p.prepared.Leave(t)
	p.gate.Release(1)
}

// enterGate acquires shares of the gate.
func (p *pipeline) enterGate(ctx context.Context, shares int64) error {
	if p.gate.TryAcquire(shares) {
		return nil
	}
	open, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(p.m.ctx, cancel)()
	if p.gate.Acquire(open, shares) != nil {
		return cmp.Or(ctx.Err(), ErrClosed)
	}
	return nil
}

func (p *pipeline) lockSlot(ctx context.Context) error {
	m := p.m
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case p.slot <- struct{}{}:
	default:
		select {
		case p.slot <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		case <-m.ctx.Done():
			return ErrClosed
		}
	}
	if m.ctx.Err() != nil {
		<-p.slot
		return ErrClosed
	}
	return nil
}

// lock acquires the commit slot and drains the pipeline (rule L6). A job takes no turns until unlock (rule N4).
func (p *pipeline) lock(ctx context.Context) error {
	err := p.lockVote(ctx)
	if err == nil {
		p.resumePacing = loadhint.JobOf(ctx).SuspendPacing()
		if err = p.drain(ctx); err != nil {
			p.unlock()
		}
	}
	return err
}

// lockResolved is like lock, but also resolves any in-doubt transaction.
func (p *pipeline) lockResolved(ctx context.Context) error {
	if err := p.lock(ctx); err != nil {
		return err
	}
	if err := p.m.inDoubt.resolveIfNeeded(ctx); err != nil {
		p.unlock()
		return err
	}
	return nil
}

// newest returns the newest transaction in flight, or nil.
func (p *pipeline) newest() *flight {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(p.flights); n > 0 {
		return p.flights[n-1]
	}
	return nil
}

// drain waits until nothing is in flight. The finish deadlines bound the wait. The caller holds the
// commit slot.
func (p *pipeline) drain(ctx context.Context) error {
	if f := p.newest(); f != nil {
		select {
		case <-f.done:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// beforeVoted returns the newest transaction in flight if a later one has voted, and otherwise nil.
func (p *pipeline) beforeVoted() *flight {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(p.flights); n > 0 && p.voted != nil && p.voted.state.Load() == txnVoted {
		return p.flights[n-1]
	}
	return nil
}

// setVoted marks t as voted. It reports false if the mirror has closed: Close may already have
// looked for a voted transaction, so the caller must abort t.
func (p *pipeline) setVoted(t *mirrorTxn) bool {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	if p.m.view.Load().closed {
		return false
	}
	p.voted = t
	t.state.Store(txnVoted)
	return true
}

// abortVoted aborts a voted transaction that its owner did not end before Close.
func (p *pipeline) abortVoted() {
	p.m.mu.Lock()
	t := p.voted
	p.m.mu.Unlock()
	if t != nil {
		t.Abort(context.Background()) // bounded by Timeouts.Finish; a no-op if it has ended
	}
}

// predecessor waits until t may vote, and returns the flight that t follows, or nil if nothing is
// in flight. The caller holds the commit slot.
func (p *pipeline) predecessor(ctx context.Context, t *mirrorTxn) (*flight, error) {
	m := p.m
	f := p.newest()
	if f == nil {
		return nil, nil
	}
	if t.log.undos() > 0 || m.inDoubt.pending.Load() || !slices.Equal(f.sessions, m.view.Load().sessions) { // rules L3, L7
		return nil, p.drain(ctx)
	}
	m.mu.Lock()
	var oldest *flight
	if len(p.flights) >= limits.PipelineDepth { // rule L5
		oldest = p.flights[0]
	}
	m.mu.Unlock()
	if oldest == nil {
		return f, nil
	}
	select {
	case <-oldest.done:
		return p.predecessor(ctx, t)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// errVoteAgain means that a vote must be repeated because a preceding transaction in flight had a
// failure.
var errVoteAgain = errors.New("an earlier transaction failed")

// drainBeforeArbitration drains the pipeline after a vote that was not unanimous (rule L7). If it
// returns an error, it has aborted the voters.
func (p *pipeline) drainBeforeArbitration(ctx context.Context, v *view, results []result[voter]) error {
	err := p.drain(ctx)
	if err == nil && !p.m.inDoubt.needsResolve() && p.m.covers(v) {
		return nil
	}
	var voters []voter
	for _, r := range results {
		if r.Err == nil {
			voters = append(voters, r.Value)
		}
	}
	p.m.abortAll(ctx, voters)
	if err == nil {
		err = errVoteAgain
	}
	return err
}

// startFinish queues the finish of t on all voters, releases the commit slot and returns the
// flight. If a voter is not a FinishStarter, or an earlier outcome is in doubt, it does nothing and
// returns nil. It does not block: each worker starts the finish before its next vote, which detects
// a failed start (rules L7 and A8).
func (p *pipeline) startFinish(ctx context.Context, t *mirrorTxn) *flight {
	for _, v := range t.voters {
		if !guard.Implements[storage.FinishStarter](v.txn) && t.prepared == nil {
			return nil
		}
	}
	f := &flight{t: t, tid: t.meta.TID, sessions: t.sessions(), done: make(chan struct{})}
	f.waiting = make([]guard.Held[func(context.Context) error], len(t.voters))
	f.waits = guard.NewRound(ctx, f.sessions, func(ctx context.Context, i int, d guard.Direct) (none struct{}, err error) {
		defer t.countFinish(f.sessions[i])
		return none, f.waiting[i].In(d)(ctx)
	}, nil)
	if !p.enqueue(f) {
		return nil
	}
	t.finishing = time.Now()
	for i, v := range t.voters {
		if v.failed != nil {
			f.Fail(i, v.failed)
		} else {
			f.waits.SendTask(f, i)
		}
	}
	if t.prepared == nil {
		p.unlock()
		return f
	}
	p.holder = nil
	p.prepared.Place(t.prepared)
	p.gate.Release(1)
	<-p.slot
	return f
}

// Execute starts the finish on the call worker of session i, and hands the wait to its wait worker.
func (f *flight) Execute(i int, d guard.Direct) {
	var err error
	txn := f.t.voters[i].txn.In(d)
	if txn == nil {
		if txn, err = f.votePrepared(i, d); err != nil {
			f.Fail(i, err)
			return
		}
	}
	starter, ok := txn.(storage.FinishStarter)
	if !ok {
		f.waits.Answer(i, struct{}{}, f.t.finishAt(f.waits.Context(i), f.sessions[i], txn))
		return
	}
	wait, err := starter.StartFinish(f.waits.Context(i))
	if err != nil {
		f.Fail(i, err)
		return
	}
	f.waiting[i] = guard.Hold(wait)
	f.waits.SendWait(i)
}

// Fail implements guard.Task.
func (f *flight) Fail(i int, err error) { f.waits.Fail(i, err) }

// failureOf returns the error with which s has failed to finish f, or nil. f has completed.
func (f *flight) failureOf(s *session) error {
	if i := slices.Index(f.sessions, s); i >= 0 {
		return withoutBackend(f.errs[i])
	}
	return nil
}

// enqueue appends f to the pipeline. It returns false if an earlier outcome is in doubt (rule L3).
func (p *pipeline) enqueue(f *flight) bool {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.inDoubt.pending.Load() {
		return false
	}
	if n := len(p.flights); n > 0 {
		f.before = p.flights[n-1]
	}
	p.flights = append(slices.Clone(p.flights), f)
	return true
}

// drainBeforeFinish drains the pipeline ahead of the voted transaction t. If an outcome is then in
// doubt, it aborts t (rule L3). The caller holds the commit slot.
func (p *pipeline) drainBeforeFinish(ctx context.Context, t *mirrorTxn) error {
	err := p.drain(ctx)
	if err == nil && p.m.inDoubt.needsResolve() {
		cause := fmt.Errorf("aborted because the outcome of an earlier transaction is unknown: %v", p.m.inDoubt.reason())
		err = &UnavailableError{Err: cause}
	}
	if err != nil {
		p.m.abortAll(ctx, t.voters)
	}
	return err
}

// awaitFinish waits for f and its predecessors, and then concludes f.
func (p *pipeline) awaitFinish(ctx context.Context, f *flight, ended func(error)) error {
	m := p.m
	if before := f.before; before != nil {
		f.before = nil // otherwise flights would keep all their predecessors in memory
		<-before.done  // bounded by its timeout
		f.waits.WaitBehind(ctx, before.done, before.failureOf)
	}
	timeout, work := m.tunables().Timeouts.Finish, f.t.work()
	f.waits.Grace, f.waits.Need = silenceOf(timeout)+work, m.tunables().WriteQuorum
	f.waits.Wait(ctx, timeout+work)
	f.errs = make([]error, len(f.sessions))
	for i, r := range f.waits.Results("finish") {
		f.errs[i] = r.Err
	}
	if f.t.prepared != nil {
		p.prepared.Leave(f.t.prepared)
	}
	err := m.conclude(ctx, f.t, f.errs) // rule L2
	ended(err)
	m.mu.Lock()
	p.flights = slices.Clone(p.flights[1:])
	m.mu.Unlock()
	close(f.done)
	return err
}

// unlock releases the commit slot, and the gate as far as the slot's holder has it.
func (p *pipeline) unlock() {
	if t := p.holder; t != nil {
		p.holder = nil
		p.leave(t)
		<-p.slot
		return
	}
	if end := p.resumePacing; end != nil {
		p.resumePacing = nil
		end()
	}
	<-p.slot
	p.gate.Release(maxPrepared)
}
