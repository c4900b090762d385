package mirrortests

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unevenSources starts a mirror of three, where b1 was packed and b2 was not, and b3 is
// disabled and empty. Of four chunks that a recovery reads in turn, objects 5 and 6 were
// made in the first and in the second, and deleted in the last and the one before it,
// all before the pack time.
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
	mirrortest.WantErr[*raidstorage.BackendError](w.T, "Pack", m.Pack(w.T.Context(), raidstorage.PackOptions{Through: through}))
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
		w.T.Errorf("%s has object %v again: %v %q", mirrortest.Name(i), oid, rev.Serial, rev.Data)
	}
}

// A recovery does not take one part of the log from a packed backend and another part
// from one that is not: what it would miss is the deletion of an object that it has.
func TestARecoveryDoesNotMixSourcesThatWerePackedApart(t *testing.T) {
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

// A source fails on the way, and the one that takes over was packed apart from it: the
// target is compared anew.
func TestARecoveryThatLosesItsSourceComparesAnewWithOneThatWasPackedApart(t *testing.T) {
	t.Parallel()
	t.Run("the packed one fails", func(t *testing.T) {
		scenario(t, 3, func(t *testing.T, w *world) {
			w.Config.WriteQuorum = 1
			w.losesSource(w.unevenSources(), func() { w.failNext("b1") })
		})
	})
	t.Run("the other one fails, as the packed one is back", func(t *testing.T) {
		scenario(t, 3, func(t *testing.T, w *world) {
			w.Config.WriteQuorum = 1
			m := w.unevenSources()
			if err := m.Disable(t.Context(), "b1", "for a while"); err != nil {
				t.Fatal(err)
			}
			w.losesSource(m, func() {
				if err := m.Recover(context.Background(), "b1"); err != nil {
					t.Error(err)
				}
				w.failNext("b2")
			})
		})
	})
}

func (w *world) failNext(name string) {
	w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallNext})
}

// losesSource recovers b3 and runs hook on the way.
func (w *world) losesSource(m *raidstorage.Mirror, hook func()) {
	w.T.Helper()
	w.OnOpen(func(name string, f *storagetest.FaultyStorage) {
		if name == "b3" {
			f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, After: 400, Times: 1, Hook: hook})
		}
	})
	if err := m.Recover(w.T.Context(), "b3"); err != nil {
		w.T.Fatal(err)
	}
	w.Backend("b1").Clear()
	w.Backend("b2").Clear()
	w.wantNotFound(2, 5)
	w.wantNotFound(2, 6)
	for _, oid := range []raidstorage.OID{0, 101, 500, 1000, 1124} {
		want, err := w.Disks[1].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
		got, errGot := w.Disks[2].LoadBefore(w.T.Context(), oid, raidstorage.MaxTID)
		if errors.Join(err, errGot) != nil || got.Serial != want.Serial {
			w.T.Errorf("object %v is %v on b3, %v, and %v on b2, %v", oid, got.Serial, errGot, want.Serial, err)
		}
	}
}

// TestRecoveryFindsOutThatItsSourceFails: with one backend in sync, which does not answer,
// and a quorum of two, nobody else calls it: commits are refused before, and nothing is
// read. A recovery must not fail for ever.
func TestRecoveryFindsOutThatItsSourceFails(t *testing.T) {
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
		<-time.After(10 * time.Minute) // simulated
		w.WantInSync("b1", "b2")
		if err := m.Recover(context.Background(), "b2"); err != nil {
			t.Errorf("recover: %v", err)
		}
		w.MustCommit(m, 1, "two")
	})
}

// waitDropped reads until a backend that fails is dropped.
func (w *world) waitDropped(m *raidstorage.Mirror, name string) {
	w.T.Helper()
	for range 2 {
		mirrortest.WantData(w.T, m, 1, "one")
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
