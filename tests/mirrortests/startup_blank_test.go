package mirrortests

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule O5: A restore into B1 fails, and the next pasted line forces B1. B2 is emptied, and the
// empty database becomes the latest backup.
func TestForcedBackendWithoutDataReplacesNoDatabase(t *testing.T) {
	t.Parallel()
	for what, prepare := range map[string]func(*testing.T, *world){
		"it is empty":                   func(*testing.T, *world) {},
		"the other backend is away":     func(_ *testing.T, w *world) { w.SetDown(true, "b2") },
		"the membership record is lost": func(_ *testing.T, w *world) { w.Config.Membership = &raidstorage.MemoryRegister{} },
		"ZODB has created its root": func(t *testing.T, w *world) {
			storagetest.Transact(t, w.Disks[0].Another("zope"), raidstorage.Meta{Description: []byte("initial database creation")},
				func(txn raidstorage.Txn) error { return txn.Store(t.Context(), 0, 0, []byte("new root")) })
		},
	} {
		t.Run(what, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				m := w.Start()
				w.MustCommit(m, 0, "root")
				w.MustCommit(m, 1, "page")
				m.Close()
				w.Disks[0], w.Config.Force = memstorage.New("b1"), []string{"b1"}
				prepare(t, w)
				if e := w.refused("forced start"); e == nil || !strings.Contains(e.Error(), "b1 holds no data, and would replace the database in backend b2") {
					t.Fatalf("got %v", e)
				}
				w.SetDown(false, "b2")
				w.Config.Force = []string{"b2"}
				mirrorfixture.WantData(t, w.Start(), 1, "page")
			})
		})
	}
}

func TestRefusedStartSuggestsForceForItsOwnMirrorOnly(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Name = "web shop"
		w.MustCommit(w.Disks[0].Another("before"), 0, "root")
		w.SetDown(true, "b2")
		if e := w.refused("first start"); e == nil || !strings.Contains(e.Hint, "-force 'web shop/b1'") {
			t.Errorf("got %v", e)
		}
	})
}
