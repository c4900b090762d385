//go:build long

package allocate_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The membership store is down for ten minutes under load. Commits and oid allocation continue, and
// the next leader reuses none of the ids, although its clock is behind (rule H15).
//
// Without rule H15: Two leaders give the same tid to different transactions (C2).
func TestH15CommitsContinueDuringAMembershipStoreOutage(t *testing.T) {
	mirrorfixture.Scenario(t, 2, func(t *testing.T, w *mirrorfixture.World) {
		var out atomic.Bool
		late := time.Duration(0)
		w.Config.Clock = func() time.Time { return time.Now().Add(-late) }
		tids, oids := make(map[raidstorage.TID]bool), make(map[raidstorage.OID]bool)
		work := func(m *raidstorage.Mirror, patience time.Duration) {
			t.Helper()
			began := time.Now()
			tid := w.MustCommit(m, 1, "x")
			if tids[tid] {
				t.Fatalf("tid %v was given twice", tid)
			}
			tids[tid] = true
			got, err := m.NewOIDs(t.Context(), 10)
			if err != nil {
				t.Fatal(err)
			}
			for _, oid := range got {
				if oids[oid] {
					t.Fatalf("oid %v was given twice", oid)
				}
				oids[oid] = true
			}
			if took := time.Since(began); took > patience {
				t.Errorf("a commit and new oids took %v", took)
			}
		}
		for term := range uint64(3) {
			w.Config.Membership = mirrorfixture.TermStore{Register: w.Register, Number: term, Out: out.Load}
			m := w.Start()
			for range 100 {
				work(m, 0)
				<-time.After(time.Second) // simulated time
			}
			out.Store(true)
			for i := range 200 {
				work(m, 2*time.Second)
				if i > 15 { // the outage has been detected by now
					work(m, 0)
				}
				<-time.After(3 * time.Second)
			}
			w.Crash(m)
			out.Store(false)
			late += time.Hour
		}
	})
}
