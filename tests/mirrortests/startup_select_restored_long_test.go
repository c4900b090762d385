//go:build long

package mirrortests

import (
	"fmt"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A pack has removed the backup's last transaction from the other backends, so the mirror cannot
// determine whether another program wrote it. An operator must allow the truncation, but the other
// backends are served in the meantime.
func TestReplicaRestoredFromBeforeAPackDoesNotBlockStartup(t *testing.T) {
	t.Parallel()
	for _, disabled := range []bool{false, true} {
		t.Run(fmt.Sprintf("disabled %v", disabled), func(t *testing.T) {
			t.Parallel()
			scenarioIn(t, 2, func(t *testing.T, w *world) {
				m := w.Start()
				w.tree(m)
				backup := w.snapshot(1)
				time.Sleep(time.Hour)
				for i := range 3 {
					w.MustCommit(m, 1, storagetest.Pickled(fmt.Sprint("later ", i)))
				}
				if disabled {
					if err := m.Disable(t.Context(), "b2", "its disk is broken"); err != nil {
						t.Fatal(err)
					}
				}
				mustPack(t, m, raidstorage.MaxTID)
				w.MustCommit(m, 1, storagetest.Pickled("the last"))
				m.Close()
				w.Disks[1] = backup
				for range 2 {
					m = w.Start()
					wantStates(t, m, "b1")
					for range 2 {
						mirrorfixture.WantErr[*raidstorage.DivergedError](t, "Recover", m.Recover(t.Context(), "b2"))
					}
					m.Close()
				}
				m = w.Start()
				if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
					t.Fatal(err)
				}
				wantStates(t, m, "b1", "b2")
			})
		})
	}
}
