package mirrortests

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestSingleBackendIsReopenedAfterAFault(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.SetDown(true, "b1")
		w.Backend("b1").CutOff()
		if _, err := mirrorfixture.Commit(m, 1, "y"); err == nil {
			t.Error("committed without a backend")
		}
		w.SetDown(false, "b1")
		w.WaitState(m, "b1", raidstorage.StateInSync)
		mirrorfixture.WantData(t, m, 1, "x")
		w.MustCommit(m, 1, "y")
	})
}

func TestPacksDoNotDelayTheReturnOfABackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.RetryMin, w.Config.RetryMax = time.Second, time.Minute
		m := w.Start()
		w.MustCommit(m, 0, "root")
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		for range 4 {
			last := w.MustCommit(m, 0, "root")
			testutil.Must(t, m.Pack(t.Context(), raidstorage.PackOptions{Through: last}))
			synctest.Wait()
		}
		w.SetDown(false, "b2")
		back := time.Now()
		w.WaitState(m, "b2", raidstorage.StateInSync)
		if took := time.Since(back); took > 2*time.Second {
			t.Errorf("the backend was down for a moment, and took %v to return", took)
		}
	})
}

func TestAutomaticRecoveryBacksOff(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Config.RetryMin, w.Config.RetryMax = time.Second, time.Minute
		var mu sync.Mutex // guards tries
		var tries []time.Time
		inner := w.Config.Backends[1].Open
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			mu.Lock()
			tries = append(tries, time.Now())
			mu.Unlock()
			return inner(ctx)
		}
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "y")
		<-time.After(time.Hour)
		mu.Lock()
		defer mu.Unlock()
		if n := len(tries); n < 60 || n > 80 {
			t.Errorf("%d attempts in an hour with pauses from 1 s to 1 min", n)
		}
		for i := 3; i < len(tries); i++ {
			pause, before := tries[i].Sub(tries[i-1]), tries[i-1].Sub(tries[i-2])
			if pause < before || pause > time.Minute {
				t.Errorf("pause %d was %v after one of %v", i, pause, before)
			}
		}
	})
}
