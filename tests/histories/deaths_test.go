//go:build long

package histories_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The process crashes at each backend call of a workload in turn. All acknowledged transactions
// must survive the restart.
func TestCrashAtEveryStepLosesNoCommit(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 2, 3} {
		for at := range n + 1 {
			if n == 1 && at == n {
				break // a single backend is never recovered
			}
			t.Run(fmt.Sprintf("%d of %d backends", at, n), func(t *testing.T) {
				t.Parallel()
				step := 0
				for fired := true; fired; step++ {
					synctest.Test(t, func(t *testing.T) { fired = dieAtStep(t, n, at, step) })
				}
				if step < 10 {
					t.Errorf("the workload has %d steps only", step)
				}
			})
		}
	}
}

// dieAtStep crashes the process at call number step of backend at. If at is n, it crashes during
// the recovery of the last backend. It reports whether the workload reached that call.
func dieAtStep(t *testing.T, n, at, step int) bool {
	w := mirrorfixture.NewWorld(t, n)
	m := w.Start()
	died := make(chan struct{})
	fault := storagetest.FailCall(step)
	fault.Kind = storagetest.Disconnect
	fault.Hook = func() {
		w.Die()
		close(died)
	}
	var victim *storagetest.FaultyStorage
	if at < n {
		victim = w.Backend(mirrorfixture.Name(at))
		victim.Inject(fault)
	}
	acknowledged := map[raidstorage.OID]string{}
	for i := range 4 {
		oid, data := raidstorage.OID(i%2+1), fmt.Sprint("data ", i)
		if _, err := mirrorfixture.Commit(m, oid, data); err == nil {
			acknowledged[oid] = data
		}
	}
	if n > 1 {
		m.Disable(t.Context(), mirrorfixture.Name(n-1), "test")
		if _, err := mirrorfixture.Commit(m, 3, "while away"); err == nil {
			acknowledged[3] = "while away"
		}
		if at == n {
			w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
				w.OnOpen(nil)
				victim = s
				s.Inject(fault)
			})
		}
		m.Recover(t.Context(), mirrorfixture.Name(n-1))
	}
	fired := victim.Fired() > 0
	if fired {
		<-died
	}
	w.Crash(m)
	m = w.Start()
	for oid, want := range acknowledged {
		rev, err := m.LoadBefore(t.Context(), oid, raidstorage.MaxTID)
		// A later transaction of unknown outcome may have replaced it, never an earlier one.
		if err != nil || string(rev.Data) < want {
			t.Errorf("step %d: object %v is %q (%v), want %q", step, oid, rev.Data, err, want)
		}
	}
	w.MustCommit(m, 9, "goes on")
	record, _ := w.Register.Stored.Load(context.Background())
	w.WantEqual(record.InSync...)
	return fired
}
