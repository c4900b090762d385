package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The mirror's pack waits while another client packs a backend's server.
func TestPackWaitsForAnExternalPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: storagetest.Fail, Times: 3,
			Err: &raidstorage.BusyError{Op: "pack", Holder: "pack of an operator", Since: time.Now()}})
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(w.Record().PackHorizon)
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
		for i := range 2 {
			w.wantNotFound(i, 10)
		}
	})
}

// A backend that was packed separately to a later time lacks objects that the others have. It stays
// in sync, and the next pack makes the backends equal (rule K7).
//
// Without rule K7: The mirror loses a replica until an operator intervenes.
func TestK7ExternallyPackedBackendStaysInSync(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		tids := w.tree(m)
		w.MustCommit(m, 2, storagetest.Pickled("deleted later"))
		w.MustCommit(m, 1, storagetest.Pickled("child", 2))
		through := w.wait(m)
		w.MustCommit(m, 1, storagetest.Pickled("child"))
		late := w.wait(m)
		if err := w.Disks[1].Another("operator").Pack(t.Context(), raidstorage.PackOptions{Through: late, GC: true}); err != nil {
			t.Fatal(err)
		}
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: through, GC: true})
		if d := mirrorfixture.WantErr[*raidstorage.DifferenceError](t, "Pack", err); d.Backend != "b2" {
			t.Errorf("the difference is %v", d)
		}
		w.WantInSync("b1", "b2")
		if rev, err := m.LoadBefore(t.Context(), 1, raidstorage.MaxTID); err != nil || rev.Serial < tids[2] {
			t.Errorf("object 1: %v, %v", rev, err)
		}
		w.MustCommit(m, 1, storagetest.Pickled("child goes on"))
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(w.Record().PackHorizon)
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}
