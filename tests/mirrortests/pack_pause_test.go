package mirrortests

import (
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storagetest"
)

// The search for new references reads all that was committed during the pack. The backends must copy
// the commits of that time before the switch blocks commits.
func TestLongPackCatchesUpAgainBeforeItsCut(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		var calls []storagetest.Call
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Minute})
		for _, call := range []storagetest.Call{storagetest.CallCatchUp, storagetest.CallRelinked} {
			w.Backend("b1").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Hook: func() { calls = append(calls, call) }})
		}
		mustPack(t, m, tids[2])
		if want := slices.Repeat([]storagetest.Call{storagetest.CallCatchUp, storagetest.CallRelinked}, 2); !slices.Equal(calls, want) {
			t.Errorf("got the calls %v, want %v", calls, want)
		}
	})
}

func TestLongPackKeepsGarbageThatIsReferencedAgain(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: time.Minute, Times: 1,
			Hook: func() { w.MustCommit(m, 1, storagetest.Pickled("links again", 10)) }})
		mustPack(t, m, tids[2])
		if _, err := m.LoadBefore(t.Context(), 11, tids[2]); err != nil {
			t.Error(err)
		}
		w.WantEqual("b1", "b2")
	})
}
