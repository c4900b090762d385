//go:build long

package mirrortests

import (
	"context"
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage"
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
