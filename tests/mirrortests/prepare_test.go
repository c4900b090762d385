package mirrortests

import (
	"context"
	"errors"
	"iter"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// reserver is a backend whose reservations can fail or hang, whose votes can report false
// conflicts, and whose reads and health checks can fail.
type reserver struct {
	*memstorage.Storage
	full, hangs, lies, damaged atomic.Bool
	forgets, unreadable, gone  atomic.Bool
	ahead                      atomic.Bool  // reservations report a later end of the log
	held                       atomic.Int32 // reservations that have not been released
	wrap                       atomic.Pointer[func(raidstorage.Txn) raidstorage.Txn]
}

func (r *reserver) Reserve(ctx context.Context, _ raidstorage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	if r.full.Load() {
		return storage.Reservation{}, syscall.ENOSPC
	}
	if r.hangs.Load() {
		<-ctx.Done()
	}
	got, err := r.Storage.Reserve(ctx, r.Storage, plans, size)
	if err == nil {
		r.held.Add(1)
		got.Release = func() { r.held.Add(-1) }
	}
	if r.ahead.Load() {
		got.Last++
	}
	return got, err
}

func (r *reserver) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	if r.lies.Load() {
		return nil, &raidstorage.ConflictError{OID: 2, Committed: 99}
	}
	txn, err := r.Storage.Begin(ctx, meta)
	if wrap := r.wrap.Load(); err == nil && wrap != nil {
		txn = (*wrap)(txn)
	}
	return txn, err
}

func (r *reserver) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	if r.damaged.Load() && oid == 3 {
		return raidstorage.Revision{}, &raidstorage.CorruptError{Storage: r.Name(), Reason: "a test"}
	}
	if r.forgets.Load() && oid == 3 {
		return raidstorage.Revision{}, &raidstorage.NotFoundError{OID: oid}
	}
	return r.Storage.LoadBefore(ctx, oid, before)
}

func (r *reserver) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	if r.unreadable.Load() {
		return func(yield func(*raidstorage.Transaction, error) bool) { yield(nil, syscall.EIO) }
	}
	return r.Storage.Iterate(ctx, from, through)
}

func (r *reserver) Check(context.Context) error {
	if r.gone.Load() {
		return syscall.ENOENT
	}
	return nil
}

func (r *reserver) Close() error { return nil }

// preparing is a mirror of reservers, in which the objects 1 to 3 have the serial tid.
type preparing struct {
	*mirrorfixture.World
	m     *raidstorage.Mirror
	disks []*reserver
	tid   raidstorage.TID
}

func newPreparing(t *testing.T, n int) *preparing {
	p := &preparing{World: mirrorfixture.NewWorld(t, n)}
	for i, disk := range p.Disks {
		r := &reserver{Storage: disk.Another(disk.Name())}
		p.disks = append(p.disks, r)
		p.Config.Backends[i].Open = func(context.Context) (raidstorage.Storage, error) { return r, nil }
	}
	return p
}

func (p *preparing) start() {
	p.m = p.Start()
	p.tid = p.finish(p.stage(store(1), store(2), store(3)))
}

func withPreparing(t *testing.T, n int, run func(*testing.T, *preparing)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPreparing(t, n)
		p.start()
		run(t, p)
		for _, r := range p.disks {
			if n := r.held.Load(); n != 0 {
				t.Errorf("%s still holds %d reservations", r.Name(), n)
			}
		}
	})
}

func store(oid raidstorage.OID) storage.Plan { return storage.Plan{OID: oid} }

func readCheck(oid raidstorage.OID) storage.Plan { return storage.Plan{OID: oid, Check: true} }

func (p *preparing) stage(plans ...storage.Plan) storage.PrepareTxn {
	p.T.Helper()
	txn, err := p.m.Begin(p.T.Context(), raidstorage.Meta{})
	for _, plan := range plans {
		if plan.Check {
			err = errors.Join(err, txn.CheckCurrent(p.T.Context(), plan.OID, p.tid))
		} else {
			err = errors.Join(err, txn.Store(p.T.Context(), plan.OID, p.tid, []byte("x")))
		}
	}
	if err != nil {
		p.T.Fatal(err)
	}
	return txn.(storage.PrepareTxn)
}

func (p *preparing) prepare(want bool, plans ...storage.Plan) storage.PrepareTxn {
	p.T.Helper()
	txn := p.stage(plans...)
	if ok, err := txn.Prepare(p.T.Context()); ok != want || err != nil {
		p.T.Fatalf("Prepare of %v: %v, %v; want %v", plans, ok, err, want)
	}
	return txn
}

func commitPrepared(ctx context.Context, txn raidstorage.Txn) (raidstorage.TID, error) {
	if _, err := txn.Vote(ctx); err != nil {
		return 0, err
	}
	return txn.Finish(ctx)
}

func (p *preparing) finish(txn raidstorage.Txn) raidstorage.TID {
	p.T.Helper()
	tid, err := commitPrepared(p.T.Context(), txn)
	if err != nil {
		p.T.Fatal(err)
	}
	return tid
}

// Without rule A1: T1 checks x and changes y. T2 checks y and changes x. Both votes succeed, and
// the second finish fails.
func TestPreparedTransactionsLockTheirObjects(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		first := p.prepare(true, store(1), readCheck(2))
		p.prepare(false, store(1))
		p.prepare(false, readCheck(1))
		p.prepare(false, store(2), readCheck(3)) // write skew, if first also stored 3
		overtaking := p.finish(p.prepare(true, store(3), readCheck(2)))
		if tid := p.finish(first); tid <= overtaking {
			t.Errorf("the later finish has the tid %v, the earlier one %v", tid, overtaking)
		}
		_, err := p.prepare(false, store(1)).Vote(t.Context())
		mirrorfixture.WantErr[*raidstorage.ConflictError](t, "the vote of a declined transaction", err)
		if err := p.prepare(true, store(2)).Abort(t.Context()); err != nil {
			t.Error(err)
		}
		p.finish(p.prepare(true, store(2)))
	})
}

// Without rule A2: A pack removes an object that T1 references again. Or T2 takes the commit lock
// of one database and waits for T1 in a second, while T1 needs that lock to finish in the first.
func TestOtherUsersOfTheCommitLockWaitForPreparedTransactions(t *testing.T) {
	for name, run := range map[string]func(context.Context, *preparing) error{
		"commit":  func(_ context.Context, p *preparing) error { _, err := mirrorfixture.Commit(p.m, 9, "y"); return err },
		"disable": func(ctx context.Context, p *preparing) error { return p.m.Disable(ctx, "b1", "a test") },
		"pack": func(ctx context.Context, p *preparing) error {
			return p.m.Pack(ctx, raidstorage.PackOptions{Through: p.tid})
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPreparing(t, 3, func(t *testing.T, p *preparing) {
				txn := p.prepare(true, store(1))
				done, later := make(chan error, 1), make(chan error, 1)
				go func() { done <- run(t.Context(), p) }()
				time.Sleep(time.Second)
				go func() {
					txn := p.stage(store(2))
					_, err := txn.Prepare(t.Context())
					later <- errors.Join(err, txn.Abort(t.Context()))
				}()
				if time.Sleep(time.Second); len(done) > 0 || len(later) > 0 {
					t.Errorf("the operation has ended: %v; a later transaction has overtaken it: %v", len(done) > 0, len(later) > 0)
				}
				p.finish(txn)
				if err := errors.Join(<-done, <-later); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

// Without rule A6: The disk of the state directory is full, and a client takes ten seconds between
// its vote and its finish. Or a leader is cut off in that time, and its own backend gets a
// transaction outside the range that a recovery truncates (V12).
func TestPreparedTransactionsNeedNoMembershipStore(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		time.Sleep(time.Hour) // the first reservation has run out
		began := raidstorage.TIDFromTime(time.Now())
		var all []raidstorage.Txn
		for oid := range raidstorage.OID(500) {
			all = append(all, p.prepare(true, store(10+oid)))
		}
		p.Register.Cut()
		time.Sleep(time.Hour)
		last := began - 1
		for _, txn := range all {
			tid := p.finish(txn)
			if tid <= last {
				t.Fatalf("the tid %v is not after %v", tid, last)
			}
			last = tid
		}
		_, err := p.prepare(false, store(1)).Vote(t.Context())
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "the next vote", err)
		p.Register.Renew()
		if marks, err := p.Register.Reserve(t.Context(), raidstorage.Marks{}, raidstorage.Marks{}); err != nil || marks.TID < last {
			t.Errorf("tids are reserved up to %v (%v), but %v was used", marks.TID, err, last)
		}
	})
}

func TestPreparedTransactionsSkipTIDsThatOthersHaveReserved(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		time.Sleep(time.Hour) // the first reservation has run out
		taken := raidstorage.TIDFromTime(time.Now().Add(time.Minute))
		if _, err := p.Register.Reserve(t.Context(), raidstorage.Marks{TID: taken}, raidstorage.Marks{}); err != nil {
			t.Fatal(err)
		}
		if tid := p.finish(p.prepare(true, store(1))); tid <= taken {
			t.Errorf("the tid %v is in a range that another server has reserved, up to %v", tid, taken)
		}
	})
}

// Without rule A3: The disk is full or a host is down. The vote succeeds, and the finish fails.
func TestPrepareNeedsEveryBackendAndOneToSpare(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		p.disks[2].full.Store(true)
		p.prepare(false, store(1))
		p.disks[2].full.Store(false)
		p.finish(p.prepare(true, store(1)))
		if err := p.m.Disable(t.Context(), "b3", "a test"); err != nil {
			t.Fatal(err)
		}
		p.finish(p.prepare(false, store(2)))
	})
}

// Copies of one file share its damaged records, so a single load can fail on every backend.
func TestAFailedReadLeavesPreparedTransactionsTheirQuorum(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		for _, r := range p.disks {
			r.damaged.Store(true)
		}
		first, second := p.prepare(true, store(1)), p.prepare(true, store(2))
		for _, txn := range []raidstorage.Txn{first, second} {
			_, err := p.m.LoadBefore(t.Context(), 3, raidstorage.MaxTID)
			mirrorfixture.WantErr[*raidstorage.CorruptError](t, "the load", err)
			p.finish(txn)
		}
	})
}

// loseObject makes b1 and b2 lose object 3, and loads it until the mirror has noticed.
func (p *preparing) loseObject() {
	p.T.Helper()
	p.disks[0].forgets.Store(true)
	p.disks[1].forgets.Store(true)
	for range p.disks {
		if rev, err := p.m.LoadBefore(p.T.Context(), 3, raidstorage.MaxTID); err != nil || rev.Serial != p.tid {
			p.T.Fatalf("the load returned %v, %v", rev.Serial, err)
		}
	}
}

// wantStates checks the states of the backends, once their supervisors are blocked.
func (p *preparing) wantStates(want ...raidstorage.State) {
	p.T.Helper()
	synctest.Wait()
	for i, b := range p.m.Status().Backends {
		if b.State != want[i] {
			p.T.Errorf("%s is %v (%s), want %v", b.Name, b.State, b.Reason, want[i])
		}
	}
}

// Without rule A5: A load, a verification or the comparison after a pack faults two of three
// backends. A serial transaction can still finish on them, but a prepared one cannot.
func TestPreparedTransactionsFinishOnSuspectsThatTheyNeed(t *testing.T) {
	// Each case runs before the transactions are prepared, and returns what happens after that.
	for name, start := range map[string]func(*preparing) (fault func()){
		"contradiction": func(p *preparing) func() { return p.loseObject },
		"verification": func(p *preparing) func() {
			p.disks[0].unreadable.Store(true)
			p.disks[1].unreadable.Store(true)
			go p.m.Verify(p.T.Context(), raidstorage.VerifyOptions{})
			synctest.Wait()
			return func() { time.Sleep(time.Minute) } // simulated time, in which its retries fail
		},
	} {
		t.Run(name, func(t *testing.T) {
			withPreparing(t, 3, func(t *testing.T, p *preparing) {
				fault := start(p)
				first, second := p.prepare(true, store(1)), p.prepare(true, store(2))
				fault()
				p.finish(first)
				p.wantStates(raidstorage.StateSuspect, raidstorage.StateSuspect, raidstorage.StateInSync)
				tid := p.finish(second)
				for _, r := range p.disks {
					if last, err := r.LastTID(t.Context()); last != tid {
						t.Errorf("%s ends at %v (%v), want %v", r.Name(), last, err, tid)
					}
				}
			})
		})
	}
}

// A supervisor that is backing off reopens a suspect at once, which would close the session.
func TestAnEarlierOutageDoesNotCloseSuspectsUnderAPreparedTransaction(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		p.Register.Cut()
		p.loseObject()
		time.Sleep(time.Minute) // simulated time, in which both are reopened
		p.Register.Renew()
		p.MustCommit(p.m, 9, "y")
		p.wantStates(raidstorage.StateInSync, raidstorage.StateInSync, raidstorage.StateInSync)
		txn := p.prepare(true, store(1))
		p.loseObject()
		p.wantStates(raidstorage.StateSuspect, raidstorage.StateSuspect, raidstorage.StateInSync)
		p.finish(txn)
	})
}

func TestSuspectsCannotOutvoteAServingBackend(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		txn, other := p.prepare(true, store(1)), p.prepare(true, store(2))
		defer other.Abort(t.Context())
		p.loseObject()
		p.disks[0].lies.Store(true)
		p.disks[1].lies.Store(true)
		_, err := commitPrepared(t.Context(), txn)
		mirrorfixture.WantErr[*raidstorage.OutcomeUnknownError](t, "the finish", err)
		p.wantStates(raidstorage.StateSuspect, raidstorage.StateSuspect, raidstorage.StateInSync)
	})
}

func TestLostBackendsAreNoReplicasOfAPreparedTransaction(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		txn := p.prepare(true, store(1))
		p.disks[0].gone.Store(true)
		p.disks[1].gone.Store(true)
		time.Sleep(time.Minute) // simulated time, for the health checks
		_, err := txn.Vote(t.Context())
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "the vote", err)
	})
}

// remoteReserver is a Remote, which a failed health check faults even if it is the last backend.
type remoteReserver struct{ *reserver }

func (remoteReserver) Heard() time.Time { return time.Now() }
func (remoteReserver) Server() string   { return "a test" }

func TestAPreparedTransactionFailsAtOnceIfAllBackendsAreLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p := newPreparing(t, 2)
		for i, r := range p.disks {
			p.Config.Backends[i].Open = func(context.Context) (raidstorage.Storage, error) { return remoteReserver{r}, nil }
		}
		p.start()
		txn := p.prepare(true, store(1))
		p.disks[0].gone.Store(true)
		p.disks[1].gone.Store(true)
		time.Sleep(time.Minute) // simulated time, for the health checks
		began := time.Now()
		_, err := txn.Vote(t.Context())
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "the vote", err)
		if took := time.Since(began); took > 0 {
			t.Errorf("the vote took %v", took)
		}
	})
}

func TestAHungBackendDelaysAPrepareAndItsVoteOnce(t *testing.T) {
	withPreparing(t, 3, func(t *testing.T, p *preparing) {
		earlier := p.prepare(true, store(1))
		p.disks[0].hangs.Store(true)
		began := time.Now()
		declined := p.prepare(false, store(2))
		p.finish(earlier)
		p.finish(declined)
		if took := time.Since(began); took > mirrorfixture.VoteTimeout {
			t.Errorf("the commits took %v", took)
		}
		p.WantInSync("b2", "b3")
	})
}

func TestPrepareFailsIfAllBackendsHang(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		p.disks[0].hangs.Store(true)
		p.disks[1].hangs.Store(true)
		_, err := p.stage(store(1)).Prepare(t.Context())
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Prepare", err)
		p.MustCommit(p.m, 1, "y")
	})
}

func TestNothingIsPreparedWhileCommitsAreStopped(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		p.disks[1].lies.Store(true)
		_, err := mirrorfixture.Commit(p.m, 2, "y")
		mirrorfixture.WantErr[*raidstorage.ContradictionError](t, "the vote", err)
		p.prepare(false, store(1))
	})
}

func TestCloseDoesNotWaitForPreparedTransactions(t *testing.T) {
	withPreparing(t, 2, func(t *testing.T, p *preparing) {
		txn := p.prepare(true, store(1))
		mirrorfixture.WantErr[*raidstorage.TxnStateError](t, "Store", txn.Store(t.Context(), 2, p.tid, []byte("y")))
		waiting := make(chan error, 1)
		go func() { _, err := mirrorfixture.Commit(p.m, 9, "y"); waiting <- err }()
		synctest.Wait()
		if err := p.m.Close(); err != nil {
			t.Error(err)
		}
		_, err := txn.Vote(t.Context())
		if other := <-waiting; !errors.Is(err, raidstorage.ErrClosed) || !errors.Is(other, raidstorage.ErrClosed) {
			t.Errorf("the prepared transaction got %v, the waiting one %v", err, other)
		}
	})
}
