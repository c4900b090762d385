package mirrortests

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestStaleReadsAreServedByAnAsyncBackend(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		first := w.MustCommit(m, 1, "first")
		synctest.Wait()
		stale, err := m.Stale(async)
		if err != nil {
			t.Fatal(err)
		}
		w.Backend(async).Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Hang})
		w.MustCommit(m, 1, "second")
		synctest.Wait()
		mirrorfixture.WantData(t, stale, 1, "first")
		mirrorfixture.WantData(t, m, 1, "second")
		if last, err := stale.LastTID(t.Context()); last != first || err != nil {
			t.Errorf("LastTID is %v, %v, want %v", last, err, first)
		}
		_, err = stale.Begin(t.Context(), raidstorage.Meta{})
		mirrorfixture.WantErr[*raidstorage.ReadOnlyError](t, "Begin", err)
		w.Backend(async).Clear()
		w.Backend(async).Release()
		synctest.Wait()
		mirrorfixture.WantData(t, stale, 1, "second")
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		w.MustCommit(m, 1, "third")
		synctest.Wait()
		_, err = stale.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "a read while it is cut off", err)
		w.SetDown(false, async)
		w.WaitState(m, async, raidstorage.StateFollowing)
		if err := m.Promote(t.Context(), async); err != nil {
			t.Fatal(err)
		}
		_, err = stale.LastTID(t.Context())
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "a read when it is full", err)
		_, err = m.Stale("nobody")
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Stale", err)
	})
}
