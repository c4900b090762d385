package mirrortests

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These tests protect a recovery from another program that writes to its target, bypassing the
// mirror, at the worst moment and with a plausible tid.

// Transactions that another program wrote to a backend while the mirror was down are not mistaken
// for ones that a pack removed from the others, even if the others have later revisions of the same
// objects. Only an operator can have them truncated (rule V11).
//
// Without rule V11: Another program's transactions are overwritten without confirmation, as if they
// were garbage.
func TestV11PackDoesNotHideForeignTransactions(t *testing.T) {
	for _, interrupted := range []bool{false, true} {
		scenarioIn(t, 3, func(t *testing.T, w *world) {
			m := w.Start()
			w.tree(m)
			m.Close()
			<-time.After(time.Minute) // simulated time; past every tid that the mirror reserved
			others := w.Disks[2].Another("others")
			for _, text := range []string{"theirs", "theirs, too"} {
				if !interrupted {
					w.MustCommit(others, 1, storagetest.Pickled(text))
				}
			}
			w.SetDown(true, "b3")
			m = w.Start()
			for _, text := range []string{"ours", "ours, too", "ours at last"} {
				w.MustCommit(m, 1, storagetest.Pickled(text))
			}
			if interrupted { // b3 receives part of the log before the others are packed
				w.SetDown(false, "b3")
				w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
					w.OnOpen(nil)
					s.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Disconnect, After: 1, Times: 1})
				})
				if err := m.Recover(t.Context(), "b3"); err == nil {
					t.Fatal("the recovery was not interrupted")
				}
			}
			mustPack(t, m, raidstorage.MaxTID)
			w.SetDown(false, "b3")
			before := w.Log("b3")
			err := m.Recover(t.Context(), "b3")
			if interrupted {
				if err != nil {
					t.Errorf("after an interrupted recovery: %v", err)
				}
				return
			}
			mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", err)
			if got := w.Log("b3"); len(got) != len(before) {
				t.Errorf("of %d transactions there are %d", len(before), len(got))
			}
			if err := m.RecoverWith(t.Context(), "b3", raidstorage.RecoverOptions{Rollback: true}); err != nil {
				t.Errorf("with rollback: %v", err)
			}
		})
	}
}

// A foreign transaction arrives between the comparison and the first copy (rule V7).
//
// Without rule V7: Two writers leave a gap in the log.
func TestNothingIsCopiedAfterAForeignTransaction(t *testing.T) {
	recoverDuringForeignCommits(t, 2)
}

// The target is up to date, but receives a foreign transaction before its commit lock is acquired
// (rule V8).
func TestTargetWithALateForeignTransactionDoesNotJoin(t *testing.T) {
	recoverDuringForeignCommits(t, 0)
}

// recoverDuringForeignCommits recovers b2, which has missed the given number of commits, while another
// writer commits to it.
func recoverDuringForeignCommits(t *testing.T, lacks int) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 3)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		end := w.Disks[1].Another("witness")
		last, err := end.LastTID(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for range lacks {
			w.MustCommit(m, 1, "while it is out")
		}
		foreign := last + 1
		w.beforeBegin(1, func() { w.commitForeign(1, foreign) })
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Errorf("b2 is %v with the log %v", m.Status().Backends[1].State, w.Log("b2"))
		}
		if log := w.Log("b2"); log[len(log)-1].TID != foreign {
			t.Errorf("the log does not end with the foreign transaction %v: %v", foreign, log)
		}
		if slices.Contains(m.Status().Membership.InSync, "b2") {
			t.Error("b2 is in sync")
		}
		err = m.Recover(t.Context(), "b2")
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "the next recovery", err)
	})
}

// A disabled backend was served alone. Its first recovery fails before any comparison, and the
// others are then packed past its new transactions. Those still count as foreign (rule V11).
func TestForeignTransactionsAreDetectedAfterAFailedComparisonAndAPack(t *testing.T) {
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.tree(m)
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		<-time.After(time.Minute) // simulated time
		w.commitStandalone(1, 2)
		<-time.After(time.Minute) // simulated time
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Fail, Times: 1})
		if err := m.Recover(t.Context(), "b2"); err == nil || errors.As(err, new(*raidstorage.DivergedError)) {
			t.Fatalf("the comparison did not fail: %v", err)
		}
		for i := range 2 {
			w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint("later ", i)))
		}
		mustPack(t, m, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
	})
}
