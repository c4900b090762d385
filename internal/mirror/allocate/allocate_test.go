package allocate_test

import (
	"math"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// No oid is allocated twice, whichever backends leave and return (rule C9).
//
// Without rule C9: After a restart, a new object gets the oid of an object whose creation is still
// in progress.
func TestOIDsAreNeverHandedOutTwice(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		seen := map[raidstorage.OID]bool{}
		take := func(m raidstorage.Storage) {
			oids, err := m.NewOIDs(t.Context(), 50)
			if err != nil {
				t.Fatal(err)
			}
			for _, oid := range oids {
				if seen[oid] || oid == 0 {
					t.Errorf("oid %v was handed out twice", oid)
				}
				seen[oid] = true
			}
		}
		m := w.Start()
		take(m)
		w.MustCommit(m, 100_000, "a client's own oid")
		take(m)
		w.Backend("b1").CutOff()
		w.MustCommit(m, 1, "x")
		take(m)
		w.Crash(m)
		m = w.Start()
		take(m)
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		take(m)
		for oid := range seen {
			if oid > 60 && oid <= 100_000 {
				t.Errorf("oid %v was handed out after 100000 was stored", oid)
				break
			}
		}
	})
}

// The tid after an in-doubt transaction must differ from its tid, although the clock stands still
// and no reachable log contains that transaction.
//
// Without rule C2: B2 finishes T1 with tid 1, and its reply is lost. B1 commits T2, also with tid
// 1. The logs look equal, but B2 lacks the acknowledged T2.
func TestTIDOfAnInDoubtTransactionIsNotReused(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
		w.Config.Clock = func() time.Time { return at }
		m := w.Start()
		w.MustCommit(m, 1, "before")
		w.FinishOnlyAt(m, "b1", "doubtful")
		lost := w.Log("b1")
		w.SetDown(true, "b1")
		m = w.Start()
		if tid := w.MustCommit(m, 1, "after"); tid == lost[len(lost)-1].TID {
			t.Errorf("tid %v was given to two transactions", tid)
		}
		w.SetDown(false, "b1")
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Error(err)
		}
		w.WantEqual("b1", "b2") // the different last transactions were detected
	})
}

// Tids are never reused, regardless of the clock and of the outcome of a commit (rule C2).
func TestTIDsAreNeverReused(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
		w.Config.Clock = func() time.Time { return at }
		seen := make(map[raidstorage.TID]string)
		note := func(tid raidstorage.TID, what string) {
			if before, ok := seen[tid]; ok {
				t.Errorf("tid %v was given to %s and to %s", tid, before, what)
			}
			seen[tid] = what
		}
		m := w.Start()
		note(w.MustCommit(m, 1, "a"), "a commit")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect, Times: 1})
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Disconnect, Times: 1})
		note(w.WantUnknown(m, 1, "b"), "an unknown outcome")
		w.WaitState(m, "b1", raidstorage.StateInSync)
		note(w.MustCommit(m, 1, "c"), "a commit after it")
		w.Crash(m)
		at = at.Add(-time.Hour)
		m = w.Start()
		note(w.MustCommit(m, 1, "d"), "a commit after a restart")
		for range 2 {
			w.Crash(m)
			m = w.Start()
			note(w.MustCommit(m, 1, "e"), "a commit after another restart")
		}
	})
}

// Ids at the end of their ranges are rejected, and the mirror keeps working.
func TestGreatestIDsAreRefused(t *testing.T) {
	mirrorfixture.Scenario(t, 1, func(t *testing.T, w *mirrorfixture.World) {
		m := w.Start()
		first := w.MustCommit(m, 1, "x")
		_, err := m.Begin(t.Context(), raidstorage.Meta{TID: raidstorage.MaxTID})
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Begin with MaxTID", err)
		_, err = mirrorfixture.Begin(t, m, raidstorage.Meta{TID: raidstorage.MaxGivenTID}, 1, first+1).Vote(t.Context())
		mirrorfixture.WantErr[*raidstorage.ConflictError](t, "Vote for the last tid", err)
		w.MustCommit(m, 2, "a refused transaction does not use up the tids")

		txn, err := m.Begin(t.Context(), raidstorage.Meta{})
		if err == nil {
			err = txn.Store(t.Context(), math.MaxUint64, 0, []byte("the last oid"))
		}
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "storing the last oid", err)
		if oids, err := m.NewOIDs(t.Context(), 3); err != nil || oids[2] > raidstorage.MaxGivenOID {
			t.Errorf("NewOIDs after that: %v (%v)", oids, err)
		}
		w.MustCommit(m, 2, "goes on")
	})
}
