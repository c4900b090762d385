package mirrortests

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unevenSources starts a mirror in which b1 was packed, b2 was not, and b3 is disabled and empty. A
// recovery reads the log in four chunks. Object 5 is created in the first and deleted in the
// fourth, and object 6 is created in the second and deleted in the third, all before the pack time.
func (w *world) unevenSources() *raidstorage.Mirror {
	w.T.Helper()
	m := w.Start()
	last := raidstorage.OID(100)
	fill := func() {
		for range 256 {
			last++
			w.MustCommit(m, last, storagetest.Pickled("filler"))
		}
	}
	remove := func(oid raidstorage.OID, serial raidstorage.TID) raidstorage.TID {
		return storagetest.Transact(w.T, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return txn.Delete(w.T.Context(), oid, serial) })
	}
	w.MustCommit(m, 0, storagetest.Pickled("root"))
	five := w.MustCommit(m, 5, storagetest.Pickled("five"))
	fill()
	six := w.MustCommit(m, 6, storagetest.Pickled("six"))
	fill()
	remove(6, six)
	fill()
	through := remove(5, five)
	fill()
	w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
	mirrorfixture.WantErr[*raidstorage.BackendError](w.T, "Pack", m.Pack(w.T.Context(), raidstorage.PackOptions{Through: through}))
	if err := m.Disable(w.T.Context(), "b3", "new disk"); err != nil {
		w.T.Fatal(err)
	}
	w.Disks[2] = memstorage.New("b3")
	return m
}

// wantNotFound checks that a backend does not have the object.
func (w *world) wantNotFound(i int, oid raidstorage.OID) {
	w.T.Helper()
	if rev, err := w.Disks[i].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID); err == nil {
		w.T.Errorf("%s has object %v again: %v %q", mirrorfixture.Name(i), oid, rev.Serial, rev.Data)
	}
}

// A recovery does not copy one part of the log from a packed backend and another from an unpacked
// one. It could miss the deletion of an object that it has already copied.
func TestRecoveryDoesNotMixDifferentlyPackedSources(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.unevenSources()
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantNotFound(2, 5)
		w.wantNotFound(2, 6)
		w.WantEqual("b1", "b3")
	})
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
