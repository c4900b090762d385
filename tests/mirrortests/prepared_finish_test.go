package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// hookedTxn runs a function before its vote. Like a file's transaction, it ignores cancellation.
type hookedTxn struct {
	storage.FinishStarter
	beforeVote func() error
}

func (t hookedTxn) Vote(ctx context.Context) (raidstorage.Vote, error) {
	if err := t.beforeVote(); err != nil {
		return raidstorage.Vote{}, errors.Join(err, t.Abort(ctx))
	}
	return t.FinishStarter.Vote(context.WithoutCancel(ctx))
}

func (t hookedTxn) StartFinish(ctx context.Context) (func(context.Context) error, error) {
	return t.FinishStarter.StartFinish(context.WithoutCancel(ctx))
}

// beforeVotes makes the later transactions of r call f before they vote.
func (r *reserver) beforeVotes(f func() error) {
	wrap := func(txn raidstorage.Txn) raidstorage.Txn { return hookedTxn{txn.(storage.FinishStarter), f} }
	r.wrap.Store(&wrap)
}

func (r *reserver) wantLast(t *testing.T, want raidstorage.TID) {
	t.Helper()
	if last, err := r.LastTID(t.Context()); last != want {
		t.Errorf("%s ends at %v (%v), want %v", r.Name(), last, err, want)
	}
}

// startFinishes prepares n transactions and puts them in flight. wait returns the last tid.
func (p *preparing) startFinishes(n int) (wait func() raidstorage.TID) {
	p.T.Helper()
	var all []raidstorage.Txn
	oids, err := p.m.NewOIDs(p.T.Context(), n)
	if err != nil {
		p.T.Fatal(err)
	}
	for _, oid := range oids {
		all = append(all, p.prepare(true, store(oid)))
	}
	results := make(chan error, n)
	for _, txn := range all {
		go func() { _, err := commitPrepared(p.T.Context(), txn); results <- err }()
		synctest.Wait()
	}
	return func() raidstorage.TID {
		p.T.Helper()
		for range n {
			if err := <-results; err != nil {
				p.T.Error(err)
			}
		}
		last, err := p.m.LastTID(p.T.Context())
		if err != nil {
			p.T.Fatal(err)
		}
		return last
	}
}

func delay(d time.Duration) func() error {
	return func() error { time.Sleep(d); return nil } // simulated time
}

// Without rule A8: B2 fails to write T1 and appends T2. Or the outcome of T1 is unknown, the tails
// are found equal without it, and a delayed call then appends it to B2.
func TestABackendThatMissesAPreparedTransactionWritesNoLaterOne(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		var failed atomic.Bool
		p.disks[0].beforeVotes(func() error {
			if !failed.Swap(true) {
				return syscall.EIO
			}
			return nil
		})
		p.disks[1].beforeVotes(delay(time.Second)) // keeps the first transaction in flight
		last := p.startFinishes(3)()
		p.disks[0].wantLast(t, p.tid)
		p.disks[1].wantLast(t, last)
		p.WantInSync("b2")
	})
}

func TestADelayedWriteDoesNotFollowTheResolutionOfItsOutcome(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		resume := make(chan struct{})
		for _, r := range p.disks {
			r.beforeVotes(func() error { <-resume; return nil })
		}
		_, err := commitPrepared(t.Context(), p.prepare(true, store(1)))
		mirrorfixture.WantErr[*raidstorage.OutcomeUnknownError](t, "the finish", err)
		for _, r := range p.disks {
			r.wrap.Store(nil)
		}
		time.Sleep(10 * time.Minute) // simulated time, in which the backends are reopened and compared
		close(resume)
		synctest.Wait()
		for _, r := range p.disks {
			r.wantLast(t, p.tid)
		}
		p.finish(p.stage(store(1)))
	})
}

// Without rule L8: A slow backend is removed from I because of its backlog. Or a hung one costs a
// timeout for each transaction in flight.
func TestABacklogDoesNotRemoveASlowBackend(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		p.disks[0].beforeVotes(delay(2 * time.Second))
		wait := p.startFinishes(20)
		p.finish(p.prepare(true, store(1)))
		wait()
		p.WantInSync("b1", "b2")

		wait = p.startFinishes(20)
		p.finish(p.stage(store(2))) // a serial vote behind the backlog
		wait()
		p.WantInSync("b1", "b2")
	})
}

// Rule L8: a failed recovery probes its source, on whose worker prepared transactions are queued.
func TestAFailedRecoveryDoesNotFaultASourceForItsBacklog(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPreparing(t, 4)
		p.Config.WriteQuorum, p.Config.StartQuorum = 2, 2
		p.start()
		target := p.disks[3]
		target.beforeVotes(func() error { return syscall.EIO })
		p.finish(p.stage(store(1)))
		target.wrap.Store(nil)
		target.unreadable.Store(true)
		for _, r := range p.disks[:3] {
			r.beforeVotes(delay(time.Second))
		}
		wait := p.startFinishes(20)
		if err := p.m.Recover(t.Context(), "b4"); err == nil {
			t.Error("an unreadable backend was recovered")
		}
		wait()
		p.wantStates(raidstorage.StateInSync, raidstorage.StateInSync, raidstorage.StateInSync, raidstorage.StateFailed)
	})
}

func TestAHungBackendDelaysAllPreparedTransactionsOnce(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		resume := make(chan struct{})
		defer close(resume)
		p.disks[0].beforeVotes(func() error { <-resume; return nil })
		began := time.Now()
		wait := p.startFinishes(20)
		p.finish(p.prepare(false, store(1)))
		wait()
		if took := time.Since(began); took > mirrorfixture.FinishTimeout/2 {
			t.Errorf("the commits took %v", took)
		}
		p.WantInSync("b2")
	})
}

func TestSpaceStaysReservedUntilAPreparedTransactionIsWritten(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		slow := p.disks[0]
		slow.beforeVotes(func() error {
			if time.Sleep(time.Second); slow.held.Load() == 0 { // simulated time
				return syscall.ENOSPC
			}
			return nil
		})
		slow.wantLast(t, p.startFinishes(2)())
	})
}

func TestNothingIsPreparedOnUnequalLogs(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		p.disks[1].ahead.Store(true)
		p.prepare(false, store(1))
	})
}

// Rule V2: a recovery does not truncate another program's transaction without an operator.
func TestAForeignCommitAfterAPrepareIsNotTruncatedAutomatically(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		txn := p.prepare(true, store(1))
		time.Sleep(time.Second) // simulated time, for distinct tids
		p.MustCommit(p.Disks[1].Another("another program"), 9, "foreign")
		time.Sleep(time.Millisecond)
		p.finish(txn)
		p.WantInSync("b1", "b3")
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "the recovery", p.m.Recover(t.Context(), "b2"))
	})
}

func TestCommitsResumeAfterNoBackendCouldWriteAPreparedTransaction(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		first, second := p.prepare(true, store(1)), p.prepare(true, store(2))
		for _, r := range p.disks {
			r.beforeVotes(func() error { return syscall.EIO })
		}
		for _, txn := range []raidstorage.Txn{first, second} {
			if _, err := commitPrepared(t.Context(), txn); err == nil {
				t.Error("a transaction was acknowledged without a replica")
			}
		}
		for _, r := range p.disks {
			r.wrap.Store(nil)
		}
		time.Sleep(10 * time.Minute) // simulated time, in which the backends are reopened and compared
		p.finish(p.stage(store(1), store(2)))
	})
}

func TestAPreparedTransactionCanAbortAfterItsVote(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		txn := p.prepare(true, store(1))
		_, err := txn.Vote(t.Context())
		if err = errors.Join(err, txn.Abort(t.Context())); err != nil {
			t.Fatal(err)
		}
		p.disks[0].wantLast(t, p.tid)
		p.finish(p.prepare(true, store(1)))
	})
}

func TestPreparedTransactionsFinishOnABackendWithoutStartFinish(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		hide := func(txn raidstorage.Txn) raidstorage.Txn { return struct{ raidstorage.Txn }{txn} }
		p.disks[0].wrap.Store(&hide)
		p.disks[0].wantLast(t, p.startFinishes(3)())
		p.WantInSync("b1", "b2")
	})
}

// A leader that is cut off may write a prepared transaction to its own backend alone. The next
// leader truncates it without an operator only if its tid was reserved (rules A6 and V12).
func TestALeaderGivesPreparedTransactionsReservedTIDs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var cutOff atomic.Bool
		p := newPreparing(t, 2)
		p.Config.Membership = mirrorfixture.TermStore{Register: p.Register, Number: 5, Out: cutOff.Load}
		p.start()
		time.Sleep(time.Hour) // the first reservation has run out
		voted := raidstorage.TIDFromTime(time.Now())
		txn := p.prepare(true, store(1))
		cutOff.Store(true)
		time.Sleep(time.Minute)
		lateVote := raidstorage.TIDFromTime(time.Now())
		late := p.prepare(true, store(2))
		tid := p.finish(txn)
		marks, err := p.Register.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{})
		if err != nil || tid < voted || tid > marks.TID {
			t.Errorf("the tid is %v, want one between %v and %v (%v)", tid, voted, marks.TID, err)
		}
		if tid := p.finish(late); tid < lateVote {
			t.Errorf("the tid %v is before the vote at %v", tid, lateVote)
		}
	})
}
