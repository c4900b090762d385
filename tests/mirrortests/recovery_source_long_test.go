//go:build long

package mirrortests

import (
	"context"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// If the source fails and its replacement was packed differently, the target is compared again.
func TestRecoveryComparesAgainWithADifferentlyPackedSource(t *testing.T) {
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

// losesSource recovers b3, and runs hook partway through.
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
