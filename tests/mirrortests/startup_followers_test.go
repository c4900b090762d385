package mirrortests

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withDemoted runs f with a mirror of two local backends, after which b2 has been demoted and the mirror closed.
func withDemoted(t *testing.T, f func(t *testing.T, w *world)) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[0].Local, w.Config.Backends[1].Local = true, true
		m := w.Start()
		w.Fill(m, 3)
		if err := m.Demote(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		time.Sleep(time.Minute)
		f(t, w)
	})
}

// The old disk has the record and b1. Meanwhile b2 has served the site alone.
func TestOldRecordDoesNotRollBackADemotedBackend(t *testing.T) {
	withDemoted(t, func(t *testing.T, w *world) {
		w.CommitStandalone(1, 2)
		_, err := raidstorage.Open(t.Context(), w.Config)
		if refusal := mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err); !strings.Contains(refusal.Hint, "-force b1 or -force b2") {
			t.Fatalf("the hint is %q", refusal.Hint)
		}
		w.Config.Force = []string{"b2"}
		mirrorfixture.WantData(t, w.Start(), 1, "alone 1")
	})
}

// An operator has disabled the follower, and has committed to its files in a trial.
func TestStartDoesNotOpenADisabledFollower(t *testing.T) {
	withDemoted(t, func(t *testing.T, w *world) {
		m := w.Start()
		wantSame(t, "disable", m.Disable(t.Context(), "b2", "trial"), nil)
		m.Close()
		time.Sleep(time.Minute)
		w.CommitStandalone(1, 2)
		w.OnOpen(func(name string, _ *storagetest.FaultyStorage) {
			if name == "b2" {
				t.Error("the disabled backend was opened")
			}
		})
		m = w.Start()
		w.MustCommit(m, 1, "after the trial")
		w.WaitState(m, "b2", raidstorage.StateDisabled)
	})
}

func TestOverruledFollowerRefusesNoStart(t *testing.T) {
	withDemoted(t, func(t *testing.T, w *world) {
		w.CommitStandalone(1, 2)
		time.Sleep(time.Minute)
		w.SetDown(true, "b2")
		w.Config.Force = []string{"b1"}
		w.Start().Close() // without a root object, it commits nothing
		w.SetDown(false, "b2")
		w.Config.Force = nil
		w.WaitState(w.Start(), "b2", raidstorage.StateFollowing)
	})
}

func TestUnacknowledgedTailOfAFollowerRefusesNoStart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Local = true
		m := w.Start()
		w.Fill(m, 3)
		w.FinishOnlyAt(m, "b2", "in flight")
		w.SetDown(true, "b2")
		m = w.Start()
		if err := m.Demote(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		m.Close()
		w.SetDown(false, "b2")
		w.WaitState(w.Start(), "b2", raidstorage.StateFollowing)
	})
}

func TestStartWaitsForNoRemoteOrHungFollower(t *testing.T) {
	withDemoted(t, func(t *testing.T, w *world) {
		b := &w.Config.Backends[1]
		startsWithin := func(limit time.Duration) {
			t.Helper()
			began := time.Now()
			m := w.Start()
			if took := time.Since(began); took > limit {
				t.Errorf("the start took %v", took)
			}
			synctest.Wait()
			m.Close()
		}
		w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
			if name == "b2" {
				f.Inject(storagetest.Fault{Call: storagetest.CallLastTID, Kind: storagetest.Hang})
			}
		})
		startsWithin(3 * time.Second)
		b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		startsWithin(3 * time.Second)
		b.Local = false
		startsWithin(0)
	})
}
