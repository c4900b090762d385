package mirrortests

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func isUnavailable(err error) bool {
	_, ok := errors.AsType[*raidstorage.UnavailableError](err)
	return ok
}

// With two backends and a write quorum of two, the transaction reaches only one (rules C6 and S5).
//
// Without rule S5: A transaction that clients have seen disappears after a restart.
func TestUnknownOutcomeIsRolledForwardBeforeItIsShown(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.MustCommit(m, 1, "before")
		told := make(chan raidstorage.Invalidation, 10)
		m.Subscribe(func(inv raidstorage.Invalidation) { told <- inv })
		w.SetDown(true, "b2")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect})
		tid := w.WantUnknown(m, 1, "doubtful")
		mirrorfixture.WantData(t, m, 1, "before")
		if _, err := mirrorfixture.Commit(m, 2, "x"); !isUnavailable(err) {
			t.Errorf("commit with one backend of two and W=2: got %v, want *UnavailableError", err)
		}
		w.SetDown(false, "b2")
		w.WaitState(m, "b2", raidstorage.StateInSync) // without any commit
		mirrorfixture.WantData(t, m, 1, "doubtful")
		if inv := <-told; inv.TID != tid || !slices.Equal(inv.OIDs, []raidstorage.OID{1}) {
			t.Errorf("got the invalidation %v, want %v with object 1", inv, tid)
		}
		w.WantEqual("b1", "b2")
		w.MustCommit(m, 2, "x")
	})
}

func TestUnknownOutcomeOfACancelledFinishIsSettled(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Delay: time.Second, Kind: storagetest.Observe})
		ctx, cancel := context.WithCancel(t.Context())
		txn, err := m.Begin(ctx, raidstorage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		if err := txn.Store(ctx, 1, 0, []byte("x")); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Vote(ctx); err != nil {
			t.Fatal(err)
		}
		go func() {
			w.Backend("b2").WaitFor(t.Context(), storagetest.CallFinish, 1)
			cancel()
		}()
		_, err = txn.Finish(ctx)
		if raidstorage.Classify(err) != raidstorage.ClassUnknown {
			t.Fatalf("Finish: got %v, want *OutcomeUnknownError", err)
		}
		w.MustCommit(m, 2, "y") // waits for the first transaction
		mirrorfixture.WantData(t, m, 1, "x")
		w.WantInSync("b1", "b2")
	})
}

// A restart does not shrink the in-sync set below the quorum (rule S2).
//
// Without rule S2: The last complete backend is dropped in favor of an incomplete one.
func TestRestartWithHalfOfAQuorumServesNothing(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum = 2
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.FinishOnlyAt(m, "b1", "doubtful")
		for _, away := range []string{"b1", "b2"} {
			w.SetDown(true, away)
			_, err := raidstorage.Open(t.Context(), w.Config)
			start, ok := errors.AsType[*raidstorage.StartError](err)
			if !ok {
				t.Fatalf("start without %s: got %v, want *StartError", away, err)
			}
			if !strings.Contains(start.Backends[away], mirrorfixture.ErrDown.Error()) {
				t.Errorf("the error gives the wrong reason for %s: %q", away, start.Backends[away])
			}
			w.SetDown(false, away)
		}
		m = w.Start()
		mirrorfixture.WantData(t, m, 1, "doubtful")
		w.WantEqual("b1", "b2")
	})
}

// With a start quorum of one, the mirror restarts from the backend that lacks the transaction. The
// other returns with it, and must not be trusted (rules S4 and V12).
//
// Without rule S4: A backend outside I is trusted, although it may hold transactions that were
// never acknowledged.
//
// Without rule V12: A backend's machine dies together with the server during a commit. When it
// returns, it needs an operator.
func TestReturningBackendWithAnUnacknowledgedTransactionIsRolledBack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.FinishOnlyAt(m, "b1", "doubtful")
		w.SetDown(true, "b1")
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m = w.Start()
		w.WantInSync("b2")
		mirrorfixture.WantData(t, m, 1, "before")
		w.MustCommit(m, 1, "after")
		w.SetDown(false, "b1")
		w.WaitState(m, "b1", raidstorage.StateInSync)
		w.WantEqual("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "after")
	})
}

// If another program has since written after the unacknowledged transaction, an operator must
// decide (rule V12).
func TestReturningBackendWithAForeignTransactionIsNotRolledBack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.FinishOnlyAt(m, "b1", "doubtful")
		<-time.After(time.Minute) // simulated time; past every tid that the mirror reserved
		w.MustCommit(w.Disks[0].Another("others"), 1, "theirs")
		w.SetDown(true, "b1")
		m = w.Start()
		w.MustCommit(m, 1, "after")
		w.SetDown(false, "b1")
		before := len(w.Log("b1"))
		diverged, ok := errors.AsType[*raidstorage.DivergedError](m.Recover(t.Context(), "b1"))
		if !ok || diverged.Backend != "b1" || diverged.First == 0 || diverged.Common == 0 || len(w.Log("b1")) != before {
			t.Fatalf("recover: got %v, want *DivergedError with the facts; of %d transactions there are %d", diverged, before, len(w.Log("b1")))
		}
		if err := m.RecoverWith(t.Context(), "b1", raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Fatalf("recover with rollback: %v", err)
		}
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "after")
	})
}

// A vote shows that a backend's tail differs, because another program wrote to it directly. That
// backend has diverged (rules C3 and S5).
func TestUnequalLastTidsAtTheVoteAreResolvedFirst(t *testing.T) {
	t.Parallel()
	for what, later := range map[string]bool{"an earlier tid than the next": false, "a later tid than the next": true} {
		t.Run("with "+what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				meta := raidstorage.Meta{TID: w.MustCommit(m, 1, "before") + 1}
				if later {
					meta.TID += 1 << 32
				}
				<-time.After(time.Second)
				// The writer has its own handle and no notification is sent, so the vote must
				// detect it.
				w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallNotify})
				storagetest.Transact(t, w.Disks[2].Another("intruder"), meta, func(txn raidstorage.Txn) error {
					return txn.Store(t.Context(), 7, 0, []byte("intruder"))
				})
				w.MustCommit(m, 1, "after")
				w.WantInSync("b1", "b2")
				mirrorfixture.WantData(t, m, 7, "")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// Without rule V1: Equal tids are mistaken for equal logs (C2).
func TestEqualTidsWithDifferentContentAreNotEqual(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		tid := raidstorage.TID(1 << 40)
		storagetest.Transact(t, w.Disks[0].Another("x"), raidstorage.Meta{TID: tid}, func(txn raidstorage.Txn) error {
			return txn.Store(t.Context(), 1, 0, []byte("one"))
		})
		storagetest.Transact(t, w.Disks[1].Another("y"), raidstorage.Meta{TID: tid}, func(txn raidstorage.Txn) error {
			return txn.Store(t.Context(), 1, 0, []byte("two"))
		})
		_, err := raidstorage.Open(t.Context(), w.Config)
		if _, ok := errors.AsType[*raidstorage.DivergedError](err); !ok {
			t.Fatalf("Open: got %v, want *DivergedError", err)
		}
		w.Config.Force = []string{"b2"}
		m := w.Start()
		w.WantInSync("b2")
		mirrorfixture.WantData(t, m, 1, "two")
		diverged, ok := errors.AsType[*raidstorage.DivergedError](m.RecoverWith(t.Context(), "b1", raidstorage.RecoverOptions{Rollback: true}))
		if !ok || diverged.First != tid || diverged.Common != 0 {
			t.Errorf("recover a backend of another database: got %v, want *DivergedError from %v on", diverged, tid)
		}
	})
}

// commitToAllDisks commits the same transaction to all disks, as another mirror would. No notification is
// sent, so the next vote must detect it.
func (w *world) commitToAllDisks(oid raidstorage.OID, data string) {
	w.T.Helper()
	for _, b := range w.Config.Backends {
		w.Backend(b.Name).Inject(storagetest.Fault{Call: storagetest.CallNotify})
	}
	storagetest.Transact(w.T, (&mirrorfixture.Memories{Stores: w.Disks}).Another(), raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(w.T.Context(), oid, 0, []byte(data))
	})
}

// wantInSyncLogsEndAt checks that the log of every in-sync backend in the record ends with tid.
func (w *world) wantInSyncLogsEndAt(tid raidstorage.TID) {
	w.T.Helper()
	for _, name := range w.Record().InSync {
		log := w.Log(name)
		if len(log) == 0 || log[len(log)-1].TID != tid {
			w.T.Errorf("the record calls %s in sync, which lacks the acknowledged transaction %v", name, tid)
		}
	}
}

// A read detects a backend's failure while the tails are being compared (rules P1 and C4).
func TestBackendThatFailsDuringAComparisonIsNotCountedAsACopy(t *testing.T) {
	t.Parallel()
	for cause, unsettle := range map[string]func(t *testing.T, w *world, m *raidstorage.Mirror){
		"after a commit of another front-end": func(_ *testing.T, w *world, _ *raidstorage.Mirror) {
			w.commitToAllDisks(7, "both")
		},
		"after a change of the record that was not confirmed": func(t *testing.T, w *world, m *raidstorage.Mirror) {
			w.Register.On(func(raidstorage.Membership) mirrorfixture.RegisterFault { return mirrorfixture.RegisterFails })
			if err := m.Disable(t.Context(), "b1", "maintenance"); !errors.Is(err, mirrorfixture.ErrRegister) {
				t.Errorf("Disable: got %v, want the register's error", err)
			}
			w.Register.On(nil)
		},
	} {
		t.Run(cause, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "before")
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNewOIDs, Kind: storagetest.Observe, Times: 1, Hook: func() {
					w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallLoad, Times: 1})
					for range 2 { // one of these reads goes to b2
						mirrorfixture.WantData(t, m, 1, "before")
					}
				}})
				unsettle(t, w, m)
				w.wantInSyncLogsEndAt(w.MustCommit(m, 1, "acknowledged"))
				w.Crash(m)
				w.SetDown(true, "b1")
				m, err := raidstorage.Open(t.Context(), w.Config)
				if err == nil {
					defer m.Close()
					mirrorfixture.WantData(t, m, 1, "acknowledged")
				} else {
					mirrorfixture.WantErr[*raidstorage.StartError](t, "start without b1", err)
				}
			})
		})
	}
}

// The disk of b2 loses a finished transaction. Before that is detected, b1, which has it, goes down
// (rule P2).
func TestLastHolderOfATransactionStaysInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "one")
		second := w.MustCommit(m, 1, "two")
		if err := w.Disks[1].Another("a snapshot").TruncateAfter(t.Context(), first, second); err != nil {
			t.Fatal(err)
		}
		w.SetDown(true, "b1")
		w.Backend("b1").CutOff()
		if tid, err := mirrorfixture.Commit(m, 1, "three"); err == nil {
			t.Errorf("transaction %v was committed after one that is not there", tid)
		}
		if got := w.Record().InSync; !slices.Contains(got, "b1") {
			t.Errorf("in sync are %v, without the only holder of %v", got, second)
		}
		m.Close()
		w.SetDown(false, "b1")
		mirrorfixture.WantData(t, w.Start(), 1, "two")
	})
}
