package mirrortests

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// wantNotFound checks that a backend does not have the object.
func (w *world) wantNotFound(i int, oid raidstorage.OID) {
	w.T.Helper()
	if rev, err := w.Disks[i].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID); err == nil {
		w.T.Errorf("%s has object %v again: %v %q", mirrorfixture.Name(i), oid, rev.Serial, rev.Data)
	}
}

// The only in-sync backend stops responding. With a write quorum of two, commits are refused before
// they reach it, and nothing is read. The recovery must detect the failure itself instead of
// failing forever.
func TestRecoveryDetectsAFailedSource(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		w.Config.WriteQuorum, w.Config.StartQuorum = 2, 1
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		m := w.Start()
		w.MustCommit(m, 1, "one")
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.waitDropped(m, "b2")
		w.Backend("b1").CutOff()
		w.SetDown(false, "b2")
		<-time.After(10 * time.Minute) // simulated time
		w.WantInSync("b1", "b2")
		if err := m.Recover(context.Background(), "b2"); err != nil {
			t.Errorf("recover: %v", err)
		}
		w.MustCommit(m, 1, "two")
	})
}

// waitDropped reads until the failing backend is removed.
func (w *world) waitDropped(m *raidstorage.Mirror, name string) {
	w.T.Helper()
	for range 2 {
		mirrorfixture.WantData(w.T, m, 1, "one")
	}
	w.WaitState(m, name, raidstorage.StateFailed)
}

// A recovery whose comparison fails names the backend that failed, and not the other one.
func TestFailedComparisonNamesTheBackendThatFailed(t *testing.T) {
	t.Parallel()
	for _, fault := range []storagetest.Fault{
		{Call: storagetest.CallLastTID},
		{Call: storagetest.CallIterate},
		{Call: storagetest.CallIterate, After: 1},
		{Call: storagetest.CallNext, After: 1},
	} {
		for failing, healthy := range map[string]string{"b1": "b2", "b2": "b1"} {
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.MustCommit(m, 1, "x")
				if err := m.Disable(t.Context(), "b2", "test"); err != nil {
					t.Fatal(err)
				}
				w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
					if name == "b2" {
						w.Backend(failing).Inject(fault)
					}
				})
				err := m.Recover(t.Context(), "b2")
				if !errors.Is(err, storagetest.ErrInjected) {
					t.Fatalf("%v on %s: got %v, want the injected error", fault, failing, err)
				}
				if text := err.Error(); !strings.Contains(text, failing) || strings.Contains(text, healthy) {
					t.Errorf("%v on %s: the error blames the wrong backend: %v", fault, failing, err)
				}
			})
		}
	}
}
