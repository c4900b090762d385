package mirrortests

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// hangHard makes calls of a storage block, whatever their contexts say, until the test ends.
func hangHard(t *testing.T, s *storagetest.FaultyStorage, calls ...storagetest.Call) {
	for _, call := range calls {
		s.Inject(storagetest.Fault{Call: call, Kind: storagetest.HangHard})
	}
	t.Cleanup(func() {
		s.Clear()
		s.Release()
	})
}

// wantEnd fails unless f returns within the limit, and returns its error.
func wantEnd(t *testing.T, limit time.Duration, f func() error) error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-time.After(limit):
		t.Fatalf("still waiting after %v", limit)
		return nil
	}
}

func TestPackEndsWhenItsBackendIsFoundHung(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		m := w.Start()
		through := w.tree(m)[2]
		<-time.After(time.Second) // simulated time; b2 must keep the last transaction
		w.MustCommit(m, 1, storagetest.Pickled("last"))
		hangHard(t, w.Backend("b2"), storagetest.CallPack, storagetest.CallLastTID)
		err := wantEnd(t, time.Minute, func() error { return m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}) })
		if failed := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); failed.Backend != "b2" {
			t.Errorf("the error blames %s: %v", failed.Backend, err)
		}
		w.MustCommit(m, 1, storagetest.Pickled("after the pack"))
		w.WantInSync("b1")
	})
}

// A resync excludes packs and throttles commits, so it must not wait for its target's disk.
func TestResyncEndsWhenItsTargetHangs(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		through := w.tree(m)[2]
		w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
			w.OnOpen(nil)
			hangHard(t, s, storagetest.CallVote)
		})
		if err := wantEnd(t, 2*time.Minute, func() error { return m.Recover(t.Context(), "b2") }); err == nil {
			t.Fatal("the resync succeeded")
		}
		if err := wantEnd(t, time.Minute, func() error { return m.Pack(t.Context(), raidstorage.PackOptions{Through: through}) }); err != nil {
			t.Errorf("pack after the resync: %v", err)
		}
		w.WantInSync("b1")
	})
}

func TestHealthCheckFindsAnIdleAsyncBackendHung(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Role = raidstorage.RoleAsync
		files := w.checkable()
		m := w.Start()
		w.WaitState(m, "b2", raidstorage.StateFollowing)
		w.SetDown(true, "b2")
		files["b2"].stall.Store(int64(time.Hour))
		<-time.After(time.Minute) // simulated time
		if state, reason := mirrorfixture.State(m, "b2"); state != raidstorage.StateFailed {
			t.Errorf("the backend is %v (%s)", state, reason)
		}
	})
}

func TestAsyncBackendThatHangsIsReportedAsFailed(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Role = raidstorage.RoleAsync
		m := w.Start()
		w.WaitState(m, "b2", raidstorage.StateFollowing)
		hangHard(t, w.Backend("b2"), storagetest.CallVote)
		w.SetDown(true, "b2")
		w.MustCommit(m, 1, "one")
		<-time.After(2 * time.Minute) // simulated time
		if state, reason := mirrorfixture.State(m, "b2"); state != raidstorage.StateFailed {
			t.Errorf("the backend is %v (%s)", state, reason)
		}
	})
}

// The next server needs the state directory, and can start without the backend.
func TestCloseDoesNotWaitLongForADroppedBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Timeouts.Open = time.Minute
		m := w.Start()
		hangHard(t, w.Backend("b2"), storagetest.CallVote, storagetest.CallClose)
		w.MustCommit(m, 1, "one")
		synctest.Wait()
		if err := wantEnd(t, 10*time.Second, m.Close); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Close returned %v, want a report of the call that hangs", err)
		}
	})
}
