package mirrortests

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// missPackAndUndelete has a backend miss the pack that removes the objects 10 and 11, and the return
// of 10 with the given references. The backend's own revision of 10 refers to 11.
func (w *world) missPackAndUndelete(name string, refs ...raidstorage.OID) *raidstorage.Mirror {
	m := w.Start()
	w.tree(m)
	synctest.Wait()
	w.SetDown(true, name)
	w.Backend(name).CutOff()
	w.MustCommit(m, 1, storagetest.Pickled("missed"))
	mustPack(w.T, m, raidstorage.MaxTID)
	w.MustCommit(m, 10, storagetest.Pickled("undeleted", refs...))
	w.MustCommit(m, 1, storagetest.Pickled("container", 10))
	w.SetDown(false, name)
	return m
}

func TestBackendRejoinsAfterMissingAPackAndAnUndelete(t *testing.T) {
	t.Parallel()
	for _, edited := range []bool{false, true} {
		t.Run(fmt.Sprint("edited during the recovery: ", edited), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.missPackAndUndelete("b3")
				if edited {
					w.OnOpen(func(_ string, s *storagetest.FaultyStorage) {
						s.Inject(storagetest.Fault{Call: storagetest.CallCurrentRecords, Kind: storagetest.Observe, Times: 1,
							Hook: func() { w.MustCommit(m, 10, storagetest.Pickled("edited")) }})
					})
				}
				if err := m.Recover(t.Context(), "b3"); err != nil {
					t.Fatal(err)
				}
				w.WantInSync("b1", "b2", "b3")
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}

func TestAsyncBackendFollowsAfterMissingAPackAndAnUndelete(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.missPackAndUndelete(async)
		<-time.After(time.Minute) // simulated time
		w.WaitState(m, async, raidstorage.StateFollowing)
		w.WantEqual("b1", async)
	})
}

// The undeleted object refers to one that only the returning backend still has (rule K9).
func TestOnlyARollbackDropsAnObjectThatAllSourcesHaveLost(t *testing.T) {
	for _, n := range []int{2, 3} {
		scenarioIn(t, n, func(t *testing.T, w *world) {
			m := w.missPackAndUndelete("b2", 11)
			mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b2"))
			mirrorfixture.WantData(t, w.Disks[1], 11, storagetest.Pickled("below garbage"))
			if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Rollback: true}); err != nil {
				t.Fatalf("the rollback that the error suggests, with %d backends: %v", n, err)
			}
			w.WantEqual("b1", "b2")
		})
	}
}

// The source has lost 10 and 11 while they were in use, and an empty object has replaced 10. That is
// no undelete, so the other backend keeps both (rule K9).
func TestPlaceholderDoesNotHideALoss(t *testing.T) {
	for _, linkedLater := range []bool{false, true} {
		scenarioIn(t, 2, func(t *testing.T, w *world) {
			m := w.Start()
			unlinked := w.tree(m)[2]
			through := w.MustCommit(m, 1, storagetest.Pickled("container", 10))
			if linkedLater {
				through = unlinked
			}
			if err := m.Disable(t.Context(), "b2", "test"); err != nil {
				t.Fatal(err)
			}
			m.Close()
			w.packExternally(0, raidstorage.PackOptions{Through: through, Decided: true, Garbage: []raidstorage.OID{10, 11}})
			m = w.Start()
			w.MustCommit(m, 10, storagetest.Pickled("placeholder"))
			mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Recover", m.Recover(t.Context(), "b2"))
			mirrorfixture.WantData(t, w.Disks[1], 11, storagetest.Pickled("below garbage"))
		})
	}
}
