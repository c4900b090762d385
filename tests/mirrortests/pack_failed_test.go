package mirrortests

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend whose pack fails is reported and stays in sync; the next pack makes up
// for it.
func TestFailedPackIsReportedAndTheBackendStaysInSync(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2], GC: true})
		if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b2" || b.Op != "pack" {
			t.Errorf("the error is %v", err)
		}
		w.WantInSync("b1", "b2", "b3")
		if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) || r.Lock != nil {
			t.Errorf("unpacked are %v, lock %v", r.Unpacked, r.Lock)
		}
		w.readPartlyPackedData(m, tids[0])
		mustPack(t, m, tids[2])
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}

// Garbage that a backend kept because its pack failed does not count as missing from the others,
// even if only they know what they removed (rule K4).
func TestK4FailedPackOfAZEOBackendDegradesNoBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		through := w.tree(m)[2]
		<-time.After(time.Second) // simulated time
		w.MustCommit(m, 1, storagetest.Pickled("the last one"))
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallPack, Times: 1})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if b := mirrorfixture.WantErr[*raidstorage.BackendError](t, "Pack", err); b.Backend != "b1" || b.Op != "pack" {
			t.Errorf("the error is %v", err)
		}
		mirrorfixture.WantData(t, w.Disks[1], 10, "")
		synctest.Wait()
		w.WantInSync("b1", "b2")
		mustPack(t, m, through)
		w.WantEqual("b1", "b2")
	})
}

// A pack to an earlier time does not make up for a failed one.
func TestPackToAnEarlierTimeDoesNotCompleteAFailedPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2]}); err == nil {
			t.Error("the pack of b2 did not fail")
		}
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[0]}); err != nil {
			t.Fatal(err)
		}
		if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) {
			t.Errorf("unpacked are %v", r.Unpacked)
		}
		mustPack(t, m, tids[2])
		w.wantPacked(tids[2])
	})
}

// A backend that collects its own garbage returns after the pack time was chosen. It could remove
// the last transaction, so the pack is refused.
func TestPackIsRefusedIfAZEOBackendRejoinsDuringTheSearch(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.StartQuorum, w.Config.WriteQuorum = 2, 2
		w.Config.RetryMin, w.Config.RetryMax = time.Second, time.Second
		w.MakeZEOLike("b2")
		m := w.Start()
		w.tree(m)
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		if _, err := mirrorfixture.Commit(m, 1, storagetest.Pickled("fails")); err == nil {
			t.Fatal("a commit without b2")
		}
		w.observe("b1", storagetest.CallFindGarbage, func() {
			w.SetDown(false, "b2")
			w.WaitState(m, "b2", raidstorage.StateInSync)
		})
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true})
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Pack", err)
		if r := w.Record(); r.Lock != nil || r.PackHorizon != 0 {
			t.Errorf("the record is %+v", r)
		}
		mustPack(t, m, raidstorage.MaxTID)
	})
}

// A pack without garbage collection keeps the garbage that a failed pack left behind. A backend
// that has removed that garbage is not considered incomplete.
func TestPackWithoutGCKeepsTheGarbageOfAFailedPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[1], GC: true}); err == nil {
			t.Error("the pack of b2 did not fail")
		}
		if err := m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[2]}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		w.WantInSync("b1", "b2")
		if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b2"}) {
			t.Errorf("unpacked are %v", r.Unpacked)
		}
		mustPack(t, m, tids[2])
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2")
	})
}

// A backend that was resynced from one that missed a pack has the same garbage. If it counted as packed,
// the next comparison would blame the backend that has rightly removed that garbage.
func TestResyncFromABackendThatMissedAPackMissesItToo(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		if err := m.Disable(t.Context(), "b1", "test"); err != nil {
			t.Fatal(err)
		}
		earlier := raidstorage.PackOptions{Through: tids[0]}
		for _, failure := range []struct {
			on   string
			opts raidstorage.PackOptions
		}{{"b3", raidstorage.PackOptions{Through: tids[2], GC: true}}, {"b2", earlier}} {
			w.Backend(failure.on).Inject(storagetest.Fault{Call: storagetest.CallSwitch, Times: 1})
			if err := m.Pack(t.Context(), failure.opts); err == nil {
				t.Fatalf("the pack of %s did not fail", failure.on)
			}
		}
		if err := m.Recover(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		if err := m.Pack(t.Context(), earlier); err != nil {
			t.Error(err)
		}
		synctest.Wait()
		w.WantInSync("b1", "b2", "b3")
		mustPack(t, m, tids[2])
		w.wantPacked(tids[2])
		w.WantEqual("b1", "b2", "b3")
	})
}
