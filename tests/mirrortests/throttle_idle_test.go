package mirrortests

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Commits are not throttled before or after a recovery.
func TestV5NothingWaitsWithoutARecovery(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.lagging(20, "b2")
		atOnce := func() {
			t.Helper()
			began := time.Now()
			for i := range 100 {
				w.MustCommit(m, 7, sized(10*i+1))
			}
			if took := time.Since(began); took != 0 {
				t.Errorf("100 commits took %v", took)
			}
		}
		atOnce()
		stop := w.writers(m, 1, step/10)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		stop()
		w.Backend("b2").Release() // the injected delay
		w.Backend("b2").Clear()
		before := m.Status().CatchUp
		if before.Delayed == 0 || before.Backend != "" || before.Waiting != 0 {
			t.Errorf("status after a recovery: %+v", before)
		}
		atOnce()
		if after := m.Status().CatchUp; after != before {
			t.Errorf("status %+v, then %+v", before, after)
		}
	})
}

// Commits are throttled only for copying, not while the target is compared or packed (rule V5).
func TestV5NothingWaitsWhileTheTargetIsCompared(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		for range 30 {
			w.MustCommit(m, 1, sized(100))
		}
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallLastTID, Kind: storagetest.Hang, Times: 1})
		})
		w.replace(m, "b2")
		done := make(chan error, 1)
		go func() { done <- m.Recover(context.Background(), "b2") }()
		synctest.Wait()
		before := time.Now()
		w.MustCommit(m, 1, sized(100))
		if delay := time.Since(before); delay != 0 || m.Status().Condition != raidstorage.Recovering {
			t.Errorf("a commit waited %v; the mirror is %v", delay, m.Status().Condition)
		}
		<-done
	})
}

// Commits are not throttled while the target is packed, however long that takes (rule V5).
func TestV5NothingWaitsWhileTheTargetIsPacked(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, tids := w.withDisabledBackend()
		w.MustCommit(m, 1, storagetest.Pickled("child, missed"))
		<-time.After(time.Minute) // simulated time
		mustPack(t, m, tids[2])
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Observe, Delay: time.Minute})
		})
		done := make(chan error, 1)
		go func() { done <- m.Recover(context.Background(), "b2") }()
		<-time.After(time.Second) // simulated time
		before := time.Now()
		for i := range 20 {
			w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint(i)))
		}
		if p := m.Recoveries(); len(p) != 1 || p[0].Phase != raidstorage.PhaseAlign || time.Since(before) != 0 {
			t.Errorf("20 commits took %v while %+v", time.Since(before), p)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
		w.WantEqual("b1", "b2")
	})
}

// Commits from an earlier recovery are not counted as still in progress, so the next recovery
// delays nothing when it is almost complete.
func TestV5NothingWaitsWhenOnlyAFewTransactionsAreMissing(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.lagging(20, "b2")
		stop := w.writers(m, 2, step/10)
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		stop()
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		for range limits.JoinLag - 2 {
			w.MustCommit(m, 1, sized(100))
		}
		delayed := m.Status().CatchUp.Delayed
		done := make(chan error, 1)
		go func() { done <- m.Recover(context.Background(), "b2") }()
		synctest.Wait()
		if p := m.Recoveries(); len(p) != 1 || p[0].Phase != raidstorage.PhaseCopy || delayed == 0 {
			t.Errorf("%d were delayed; then %+v", delayed, p)
		}
		before := time.Now()
		w.MustCommit(m, 2, sized(10000))
		if delay := time.Since(before); delay != 0 {
			t.Errorf("the commit was throttled for %v, want no delay", delay)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}
