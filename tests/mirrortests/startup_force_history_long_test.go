//go:build long

package mirrortests

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Without rule V13: A backup from before the last pack leaves the mirror degraded, because the
// other backends no longer have the revisions that it makes current.
func TestForcedBackupIsRestoredWhateverHappenedSince(t *testing.T) {
	t.Parallel()
	for name, since := range map[string]func(*world, *raidstorage.Mirror){
		"a deletion and a pack": (*world).deleteChildAndPack,
		"only a pack":           func(w *world, m *raidstorage.Mirror) { mustPack(w.T, m, raidstorage.MaxTID) },
		"only a pack without garbage collection": func(w *world, m *raidstorage.Mirror) {
			if err := m.Pack(w.T.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID}); err != nil {
				w.T.Fatal(err)
			}
		},
		"a pack that left nothing in common": func(w *world, m *raidstorage.Mirror) {
			w.MustCommit(m, 0, storagetest.Pickled("empty root"))
			mustPack(w.T, m, raidstorage.MaxTID)
		},
		"an interrupted pack": func(w *world, m *raidstorage.Mirror) {
			last := w.MustCommit(m, 0, storagetest.Pickled("root without the child", 2))
			m.Close()
			record := w.Record()
			record.Epoch++
			record.PackHorizon, record.Unpacked = last, record.Members
			record.Lock, record.Unfinished = &raidstorage.RecordLock{}, &raidstorage.UnfinishedPack{Through: last, GC: true}
			if err := w.Register.CompareAndSet(w.T.Context(), record); err != nil {
				w.T.Fatal(err)
			}
		},
		"a pack and the loss of the state directory": func(w *world, m *raidstorage.Mirror) {
			w.deleteChildAndPack(m)
			w.Register = &mirrorfixture.Register{}
			w.Config.Membership = w.Register
		},
	} {
		for _, third := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
			if third == raidstorage.RoleAsync && strings.Contains(name, "state directory") {
				continue // a first start does not open it
			}
			t.Run(fmt.Sprintf("%s, b3 is %v", name, third), func(t *testing.T) {
				scenario(t, 3, func(t *testing.T, w *world) {
					w.Config.Backends[2].Role = third
					m := w.startForBackup()
					backup, history := w.snapshot(0), w.Log("b1")
					idle(time.Minute)
					since(w, m)
					idle(time.Minute)
					m.Close()
					w.Disks[0], w.Config.Force = backup, []string{"b1"}
					m = w.Start()
					idle(time.Hour)

					if s := m.Status(); s.Condition != raidstorage.Optimal || len(s.Warnings) > 0 || len(s.Membership.Unpacked) > 0 {
						t.Errorf("the mirror is %v with warnings %v, unpacked %v: %+v", s.Condition, s.Warnings, s.Membership.Unpacked, s.Backends)
					}
					w.WantEqual("b1", "b2", "b3")
					if log := w.Log("b2"); len(log) < len(history) || !reflect.DeepEqual(log[:len(history)], history) {
						t.Errorf("b2 has %v, want the history of the backup, %v", log, history)
					}
					storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
						return raidstorage.Undo(t.Context(), txn, w.Serial(m, 1))
					})
					mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child 1"))
				})
			})
		}
	}
}
