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

// loads returns how many reads each backend has served.
func loads(m *raidstorage.Mirror) map[string]int64 {
	n := map[string]int64{}
	for _, b := range m.Status().Backends {
		n[b.Name] = b.Counters.Loads
	}
	return n
}

func TestReadPolicies(t *testing.T) {
	t.Parallel()
	const reads = 300
	for what, c := range map[string]struct {
		policy raidstorage.ReadPolicy
		want   func(n map[string]int64) bool
	}{
		"round robin takes all alike":   {raidstorage.RoundRobin, func(n map[string]int64) bool { return n["b1"] == reads/3 && n["b2"] == reads/3 }},
		"primary first takes the first": {raidstorage.PrimaryFirst, func(n map[string]int64) bool { return n["b1"] == reads }},
		"least latency takes the fastest, and now and then another": {raidstorage.LeastLatency, func(n map[string]int64) bool {
			return n["b2"] > reads*9/10 && n["b1"] > 0 && n["b3"] > 0
		}},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = c.policy
				m := w.Start()
				w.MustCommit(m, 1, "x")
				delay := storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Observe}
				for name, d := range map[string]time.Duration{"b1": 30, "b2": 1, "b3": 20} {
					delay.Delay = d * time.Millisecond
					w.Backend(name).Inject(delay)
				}
				before := loads(m)
				for range reads {
					mirrorfixture.WantData(t, m, 1, "x")
				}
				n := loads(m)
				for name := range n {
					n[name] -= before[name]
				}
				if !c.want(n) {
					t.Errorf("%d reads were spread like this: %v", reads, n)
				}
			})
		})
	}
}

// A commit does not change an earlier snapshot on any backend (rule R1).
func TestCommitsDoNotChangeEarlierSnapshots(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		first := w.MustCommit(m, 1, "one")
		second := w.MustCommit(m, 1, "two")
		for range 6 { // each backend twice
			rev, err := m.LoadBefore(context.Background(), 1, second)
			if err != nil || string(rev.Data) != "one" || rev.Serial != first || rev.Next != second {
				t.Errorf("before %v: got %+v, %v", second, rev, err)
			}
			rev, err = m.LoadBefore(context.Background(), 1, raidstorage.MaxTID)
			if err != nil || string(rev.Data) != "two" || rev.Next != 0 {
				t.Errorf("current: got %+v, %v", rev, err)
			}
		}
	})
}

// Readers are not affected by a backend that fails during its recovery, or that is disconnected at
// any read of a workload.
func TestBackendFailureAtAnyReadIsInvisibleToReaders(t *testing.T) {
	t.Parallel()
	for step := 0; ; step++ {
		fired := false
		scenarioIn(t, 2, func(t *testing.T, w *world) {
			m := w.Start()
			w.Fill(m, 20)
			plan := storagetest.FailCall(step)
			w.Backend("b1").Inject(plan)
			ctx := context.Background()
			want, err := storagetest.Log(ctx, w.Disks[1].Another("want"))
			if err != nil {
				t.Fatal(err)
			}
			got, err := storagetest.Log(ctx, m)
			if err != nil || len(got) != len(want) {
				t.Errorf("step %d: iterate: %d of %d transactions, %v", step, len(got), len(want), err)
			}
			if _, err := m.History(ctx, 1, 5); err != nil {
				t.Errorf("step %d: history: %v", step, err)
			}
			if _, err := m.UndoLog(ctx, 0, 5, nil); err != nil {
				t.Errorf("step %d: undo log: %v", step, err)
			}
			if _, _, err := m.Size(ctx); err != nil {
				t.Errorf("step %d: size: %v", step, err)
			}
			for range 3 {
				mirrorfixture.WantData(t, m, 1, string(mustLoad(t, m, 1)))
			}
			records := 0
			for _, err := range m.CurrentRecords(ctx, 0) {
				if records++; err != nil {
					t.Errorf("step %d: current records: %v", step, err)
				}
			}
			fired = w.Backend("b1").Fired() > 0
		})
		if !fired {
			return // the workload has no more steps
		}
	}
}

func TestHungReadFailsOverToAnotherBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Hang})
		for range 4 {
			mirrorfixture.WantData(t, m, 1, "x")
		}
		w.WaitState(m, "b1", raidstorage.StateFailed)
	})
}

// A failed read is retried on another backend (rule R2).
func TestFailedReadFailsOverAndDegradesTheBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Times: 1})
		for range 2 {
			mirrorfixture.WantData(t, m, 1, "x")
		}
		w.WaitState(m, "b1", raidstorage.StateFailed)
		w.WantInSync("b2")
		// The last backend is not removed for one failed read. The caller gets the error.
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallLoad, Times: 1})
		_, err := m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		if !errors.Is(err, storagetest.ErrInjected) {
			t.Errorf("got %v, want the backend's error", err)
		}
		if _, ok := errors.AsType[*raidstorage.BackendError](err); !ok {
			t.Errorf("the error %v does not name the backend", err)
		}
		mirrorfixture.WantData(t, m, 1, "x")
	})
}

// A refusal is not a fault of the backend, and is returned only if all backends refuse (rule R2).
func TestRefusedReadFailsOverWithoutDegrading(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		w.MustCommit(m, 1, "x")
		refusal := storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.UnavailableError{Need: 1}}
		w.Backend("b1").Inject(refusal)
		mirrorfixture.WantData(t, m, 1, "x")
		w.Backend("b2").Inject(refusal)
		_, err := m.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "load that all refuse", err)
		synctest.Wait()
		w.WantInSync("b1", "b2")
		for _, b := range []string{"b1", "b2"} {
			if got, reason := mirrorfixture.State(m, b); got != raidstorage.StateInSync {
				t.Errorf("%s is %v (%s)", b, got, reason)
			}
		}
	})
}

// Without rule R2: One damaged backend answers "no such object", and the application deletes a
// reference.
func TestReadDetectsABackendThatLostAnObject(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		m := w.Start()
		w.MustCommit(m, 1, "x")
		mirrorfixture.WantData(t, m, 7, "") // missing everywhere, which is a valid answer
		w.WantInSync("b1", "b2")
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Err: &raidstorage.NotFoundError{OID: 1}})
		mirrorfixture.WantData(t, m, 1, "x")
		w.WaitState(m, "b1", raidstorage.StateFailed)
	})
}
