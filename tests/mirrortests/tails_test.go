package mirrortests

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// These tests change a backend between two steps of the mirror that read its tail.

// commitForeign commits to disk i with the given tid, bypassing the mirror.
func (w *world) commitForeign(i int, tid raidstorage.TID) {
	storagetest.Transact(w.T, w.Disks[i].Another("others"), raidstorage.Meta{TID: tid}, func(txn raidstorage.Txn) error {
		return txn.Restore(w.T.Context(), raidstorage.Record{OID: 1, TID: tid, Data: []byte("theirs")})
	})
}

// beforeBegin calls f before the next opened storage begins its nth transaction.
func (w *world) beforeBegin(n int, f func()) {
	w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
		w.OnOpen(nil)
		s.Inject(storagetest.Fault{Call: storagetest.CallBegin, Kind: storagetest.Observe, After: n - 1, Times: 1, Hook: f})
	})
}

// Without rule S6: The comparison never terminates.
func TestDivergedTailLeavesTheInSyncSet(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.divergeDuringResolve(1)
		w.SetDown(false, "b2")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		w.MustCommit(m, 2, "after")
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
		mirrorfixture.WantData(t, m, 1, "in doubt")
	})
}

// Without rule S7: Another process has already updated the backend, which then receives a
// transaction twice.
func TestRollForwardStopsIfItsTargetHasChanged(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.divergeDuringResolve(2)
		if _, err := mirrorfixture.Commit(m, 2, "refused"); !isUnavailable(err) {
			t.Errorf("commit without two equal backends: got %v, want *UnavailableError", err)
		}
	})
}

// divergeDuringResolve leaves a commit on b1 only. b3 returns, and gets a foreign transaction before
// its nth Begin: the first reads its tail, and the second rolls it forward. Nothing may be appended
// after that transaction.
func (w *world) divergeDuringResolve(n int) *raidstorage.Mirror {
	m := w.Start()
	foreign := w.MustCommit(m, 1, "before") + 1
	<-time.After(time.Second) // simulated time, so that the next tid is later than foreign
	for _, name := range []string{"b2", "b3"} {
		w.SetDown(true, name)
		w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect})
	}
	w.WantUnknown(m, 1, "in doubt")
	w.beforeBegin(n, func() { w.commitForeign(2, foreign) })
	w.SetDown(false, "b3")
	<-time.After(time.Minute) // simulated time
	if log := w.Log("b3"); log[len(log)-1].TID != foreign {
		w.T.Errorf("the log of b3 does not end with the foreign transaction %v: %v", foreign, log)
	}
	return m
}

// TestBackendsAreLockedInConfiguredOrder covers the locks; the test of rule M4 covers the update.
//
// Without rule M1: Two servers deadlock. A delayed update lists a backend that lacks commits.
func TestBackendsAreLockedInConfiguredOrder(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		var first, second atomic.Bool
		w.OnOpen(func(name string, s *storagetest.FaultyStorage) {
			vote := storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Observe, Times: 1}
			if name == "b1" {
				vote.Delay, vote.Hook = time.Second, func() { first.Store(true) }
			} else {
				vote.Hook = func() { second.Store(first.Load()) }
			}
			s.Inject(vote)
		})
		w.Start()
		if !second.Load() {
			t.Error("b2 was not locked after b1")
		}
	})
}

// Without rule M2: The last backend left in I has just died.
func TestBackendThatDiesAfterItsVoteIsNotLeftAloneInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.SetDown(true, "b1", "b2")
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Disconnect, Delay: time.Second, Hook: func() {
			w.Backend("b1").Inject(storagetest.Fault{Kind: storagetest.Disconnect})
		}})
		if _, err := mirrorfixture.Commit(m, 1, "refused"); !isUnavailable(err) {
			t.Errorf("commit without backends: got %v, want *UnavailableError", err)
		}
		w.WantInSync("b1", "b2")
		w.SetDown(false, "b2")
		w.WaitState(m, "b2", raidstorage.StateInSync)
		mirrorfixture.WantData(t, m, 1, "before")
	})
}

// Without rule V8: The target has a different transaction with the same tid.
func TestTargetWhoseLastTransactionWasReplacedDoesNotJoin(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		previous, last := w.MustCommit(m, 1, "first"), w.MustCommit(m, 1, "ours")
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		w.beforeBegin(1, func() {
			if err := w.Disks[1].Another("others").TruncateAfter(t.Context(), previous, last); err != nil {
				t.Error(err)
			}
			w.commitForeign(1, last)
		})
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Errorf("b2 was recovered with the log %v", w.Log("b2"))
		}
		w.WantInSync("b1")
	})
}
