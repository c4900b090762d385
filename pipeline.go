package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/limits"
)

// How commits overlap.
//
// A commit on files spends nearly all of its time waiting for disks. If all backends
// in sync can start a finish and wait for it later (FinishStarter), the commit slot is
// free as soon as each of them has been told to start it, before anything else that it is
// told: the next transaction votes while the one before is on its way to the disks, and
// several share a sync. Such a transaction is in flight, until it ends as steps C7 and C8
// of commit.go say:
//
//	slot      vote, behind the youngest in flight
//	slot      Finish: it is in flight; have it started on all that voted; free the slot
//	          wait for all of them, each transaction with its own deadline (C7)
//	its turn  all before it have ended: drop who failed, acknowledge or not (C8)
//
// With any other backend in sync, commits go one at a time. Rules, each with the
// history that breaks without it (internal/commitmodel finds them):
//
//   - L1 A member's log has no gap: a transaction that is durable proves that all
//     which were started before it are. (T1, T2 in flight; B1 keeps T2 only, B2 both:
//     the logs part.) It is the contract of FinishStarter; and since a vote holds the
//     member's own lock, T2 can vote there only after T1 was started there.
//   - L2 Transactions end one by one, in tid order, each when every member of the record
//     has made it durable or was dropped. So they are acknowledged, become visible and
//     are told of in that order, and never before. (T2 acknowledged, T1 lost: what T2
//     was based on never happened. Shown when B1 has it: B1 is lost.)
//   - L3 When an outcome is unknown, so is that of all in flight behind it, and what has
//     voted behind it is aborted. Nothing is started before a resolve has looked (C6).
//     (T1 unknown, T2 started after it: B1 takes T2 behind T1, B2 without it.)
//   - L4 A member that was dropped for one transaction counts for none that ends later,
//     whatever it says. (Three members, W=2: B2 dropped for T1, T2 on B1 and B2, B3
//     fails: T2 acknowledged with one copy in the record.)
//   - L5 Members of the record differ by at most limits.PipelineDepth trailing transactions;
//     a resolve rolls all of them forward, in order. (Only the last one: the logs part.)
//   - L6 Whatever else needs the commit slot - resolve, the last step of a recovery, a
//     pack's cut, Change, Disable, Close - also waits until nothing is in flight, and
//     no wait is cut short because the outcome is clear. (B2 joins with what is visible
//     while T1 is in flight, T2 votes: B2 has T2 without T1. Resolved while B2
//     still works at T2, which is then shown: B2 crashes without it.)
//   - L7 A vote is checked against the end of the log, not against what is visible: each
//     member answers with the youngest in flight as its last transaction. An answer
//     other than a unanimous yes waits until those have ended, with the votes' locks
//     held, so that a conflict is never about a revision that the client cannot load,
//     and failures are judged as if nothing overlapped. What undoes looks into the
//     log, and waits before it votes.
//
// An abort needs no rule: who had voted leaves nothing behind, and the next one votes
// on the same tail. Reads go by the visible tid (R1), whatever members hold beyond it.
//
// Crash points: those of commit.go. After a crash each member has some beginning of what
// was in flight; by L1 and L2 all that was acknowledged is in it.
//
// Explored without a violation (members, W, transactions, depth; crashes of members, of
// the front-end, faults of members, of the register):
//
//	2 1 4 3   1 1 2 1   720,402 states
//	2 2 4 3   1 2 2 1   687,287
//	2 1 3 3   2 2 2 2   761,238
//	3 1 3 3   1 1 1 1   252,847
//	3 2 3 3   1 1 2 1   855,096

// pipeline is the order of commits.
type pipeline struct {
	m *Mirror
	// slot is the commit slot: one slot, held from choosing a tid to the acknowledgement, or
	// the start of the finish (rule C1), and for every other change of the record or of what is
	// visible. What it guards is that of the oldest in flight, while there is one.
	slot chan struct{}

	// The fields below are guarded by Mirror.mu.
	voted   *mirrorTxn // the last one that voted
	flights []*flight  // oldest first; the slice is replaced, never changed

	// repeated is the tid of the last transaction that voted and repeats earlier data, by
	// an undo or a Restore. Written with the commit slot held.
	repeated atomic.Uint64
	// noUndo is set while a pack that undos have made begin anew refuses them.
	noUndo atomic.Bool
}

// flight is a transaction in flight.
type flight struct {
	t        *mirrorTxn
	tid      TID
	sessions []*session         // those that it was started on
	waits    *roundOf[struct{}] // ends when each has finished or failed
	work     time.Duration      // how much longer than a small one it may take
	deadline time.Time          // of the whole finish
	before   *flight            // the next older one; nil if there was none
	done     chan struct{}      // closed when it has ended
}

// lockVote takes the commit slot; others may be in flight.
func (p *pipeline) lockVote(ctx context.Context) error {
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

// lock takes the commit slot and waits until nothing is in flight (L6).
func (p *pipeline) lock(ctx context.Context) error {
	err := p.lockVote(ctx)
	if err == nil {
		if err = p.drain(ctx); err != nil {
			<-p.slot
		}
	}
	return err
}

// lockResolved takes the commit slot, with everything settled.
func (p *pipeline) lockResolved(ctx context.Context) error {
	if err := p.lock(ctx); err != nil {
		return err
	}
	if p.m.inDoubt.unresolved != nil {
		if err := p.m.inDoubt.resolve(ctx); err != nil {
			p.unlock()
			return err
		}
	}
	return nil
}

// newest returns the last one in flight, nil if there is none.
func (p *pipeline) newest() *flight {
	m := p.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(p.flights); n > 0 {
		return p.flights[n-1]
	}
	return nil
}

// drain waits until nothing is in flight, which the deadlines bound. The commit slot
// is held.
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

// beforeVoted returns the youngest in flight if a later transaction has voted.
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

// predecessor makes ready for a vote of t. It returns the one in flight that it follows,
// or nil if nothing is in flight. The commit slot is held.
func (p *pipeline) predecessor(ctx context.Context, t *mirrorTxn) (*flight, error) {
	m := p.m
	f := p.newest()
	if f == nil {
		return nil, nil
	}
	if t.log.undos() > 0 || m.inDoubt.pending.Load() || !slices.Equal(f.sessions, m.view.Load().sessions) { // L3, L7
		return nil, p.drain(ctx)
	}
	m.mu.Lock()
	var oldest *flight
	if len(p.flights) >= limits.PipelineDepth { // L5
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

// errVoteAgain says that the vote must be repeated: what was in flight before it does
// not end well.
var errVoteAgain = errors.New("an earlier transaction failed")

// drainBeforeArbitration waits until what was in flight before a vote that is not unanimous
// has ended (L7). An error frees the votes' locks.
func (p *pipeline) drainBeforeArbitration(ctx context.Context, v *view, results []result[voter]) error {
	err := p.drain(ctx)
	if err == nil && p.m.inDoubt.unresolved == nil && p.m.covers(v) {
		return nil
	}
	var voters []voter
	for _, r := range results {
		if r.err == nil {
			voters = append(voters, r.value)
		}
	}
	p.m.abortAll(ctx, voters)
	if err == nil {
		err = errVoteAgain
	}
	return err
}

// startFinish has the finish of t started on all that voted, and frees the commit slot, if all can do
// that and no earlier outcome is in doubt; else it returns nil and has done nothing. It does not
// wait: each backend's worker starts the finish before it makes the next vote, which finds out if
// that has failed (L7).
func (p *pipeline) startFinish(ctx context.Context, t *mirrorTxn) *flight {
	s := &finishStarts{txns: make([]FinishStarter, len(t.voters)), waiting: make([]func(context.Context) error, len(t.voters))}
	for i, v := range t.voters {
		var ok bool
		if s.txns[i], ok = v.txn.(FinishStarter); !ok {
			return nil
		}
	}
	f := &flight{t: t, tid: t.meta.TID, sessions: t.sessions(), done: make(chan struct{}), work: t.work()}
	work := f.work + p.workInFlight() // its sync waits for theirs
	bound := p.m.tunables().Timeouts.Finish
	f.deadline = time.Now().Add(bound + work)
	f.waits = newRound(ctx, f.sessions, bound+work, func(ctx context.Context, i int, _ *session) (none struct{}, err error) {
		return none, s.waiting[i](ctx)
	}, nil)
	f.waits.grace, f.waits.need = silenceOf(bound)+work, p.m.tunables().WriteQuorum
	if !p.enqueue(f) {
		return nil
	}
	s.waits = f.waits
	for i, session := range f.sessions {
		f.waits.sendAs(s, i, session.calls)
	}
	p.unlock()
	return f
}

// finishStarts are the first steps of the finishes of one transaction.
type finishStarts struct {
	txns    []FinishStarter
	waiting []func(context.Context) error // what waits for them, when they were started
	waits   *roundOf[struct{}]
}

// execute starts one, on a session's worker, and has the other worker wait for it.
func (s *finishStarts) execute(i int) {
	var err error
	if s.waiting[i], err = s.txns[i].StartFinish(&s.waits.ctx); err != nil {
		s.waits.answer(i, struct{}{}, err)
		return
	}
	s.waits.send(i, s.waits.sessions[i].waits)
}

// fail implements answerer.
func (s *finishStarts) fail(i int, err error) { s.waits.fail(i, err) }

// workInFlight is how much work those in flight are.
func (p *pipeline) workInFlight() (work time.Duration) {
	p.m.mu.Lock()
	defer p.m.mu.Unlock()
	for _, f := range p.flights {
		work += f.work
	}
	return work
}

// enqueue makes f the youngest in flight, unless an earlier outcome is unknown (L3).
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

// drainBeforeFinish waits until nothing is in flight before t, which has voted. If that did
// not end well it aborts t (L3). The commit slot is held.
func (p *pipeline) drainBeforeFinish(ctx context.Context, t *mirrorTxn) error {
	err := p.drain(ctx)
	if err == nil && p.m.inDoubt.unresolved != nil {
		err = &UnavailableError{Err: fmt.Errorf("aborted because the outcome of an earlier transaction is unknown: %v", p.m.inDoubt.unresolved)}
	}
	if err != nil {
		p.m.abortAll(ctx, t.voters)
	}
	return err
}

// awaitFinish waits for the transaction in flight, and for those before it, and ends it.
func (p *pipeline) awaitFinish(ctx context.Context, f *flight, ended func(error)) error {
	m := p.m
	// The deadline may have passed while the process was paused, before it began to wait.
	f.waits.wait(ctx, m, max(time.Until(f.deadline), min(pollInterval, m.tunables().Timeouts.Finish)))
	errs := make([]error, len(f.sessions))
	for i, r := range f.waits.results("finish") {
		errs[i] = r.err
	}
	if f.before != nil {
		<-f.before.done // its deadlines bound this
		f.before = nil
	}
	err := m.conclude(ctx, f.t, errs) // L2
	ended(err)
	m.mu.Lock()
	p.flights = slices.Clone(p.flights[1:])
	m.mu.Unlock()
	close(f.done)
	return err
}

func (p *pipeline) unlock() { <-p.slot }
