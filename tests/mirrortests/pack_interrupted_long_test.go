//go:build long

package mirrortests

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// After a crash at any step, the next start succeeds and reports the interrupted pack. Another pack
// makes the backends equal.
func TestPackSurvivesACrashAtEachStep(t *testing.T) {
	t.Parallel()
	type step struct {
		backend string
		call    storagetest.Call
	}
	steps := []step{
		{"b1", storagetest.CallFindGarbage}, {"b1", storagetest.CallPack}, {"b2", storagetest.CallPack},
		{"b3", storagetest.CallPack}, {"b3", storagetest.CallCurrentRecords}, {"b1", storagetest.CallRelinked},
	}
	for _, call := range []storagetest.Call{storagetest.CallStagePack, storagetest.CallCatchUp, storagetest.CallSwitch, storagetest.CallEndPack} {
		steps = append(steps, step{"b1", call}, step{"b2", call}, step{"b3", call})
	}
	for _, at := range steps {
		for _, kind := range []storagetest.Kind{storagetest.Observe, storagetest.LoseReply} {
			t.Run(fmt.Sprintf("%s %s %v", at.backend, at.call, kind), func(t *testing.T) {
				scenario(t, 3, func(t *testing.T, w *world) {
					if at.call == storagetest.CallPack {
						w.packsInOneStep()
					}
					m := w.Start()
					w.tree(m)
					through := w.MustCommit(m, 20, storagetest.Pickled("garbage at the end"))
					w.Backend(at.backend).Inject(storagetest.Fault{Call: at.call, Kind: kind, Times: 1, Hook: func() {
						w.Register.Cut()
						for _, b := range []string{"b1", "b2", "b3"} {
							w.Backend(b).CutOff()
						}
					}})
					if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true}); err == nil {
						t.Error("the pack of a dead process succeeded")
					}
					w.Crash(m)
					m = w.Start()
					if r := w.Record(); r.Lock != nil {
						t.Errorf("the lock is still there: %v", r.Lock)
					}
					w.readGarbage(m)
					w.MustCommit(m, 1, storagetest.Pickled("goes on"))
					mustPack(t, m, through)
					w.wantPacked(through)
					w.WantInSync("b1", "b2", "b3")
					w.WantEqual("b1", "b2", "b3")
				})
			})
		}
	}
}

// readGarbage reads garbage, which may be gone on some backends.
func (w *world) readGarbage(m *raidstorage.Mirror) {
	w.T.Helper()
	for range 4 {
		if _, err := m.LoadBefore(w.T.Context(), 10, raidstorage.MaxTID); err != nil {
			mirrorfixture.WantErr[*raidstorage.NotFoundError](w.T, "LoadBefore", err)
		}
	}
	synctest.Wait()
	w.WantInSync("b1", "b2", "b3")
}
