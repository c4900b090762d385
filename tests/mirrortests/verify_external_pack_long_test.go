//go:build long

package mirrortests

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A separately packed replica rejoins after each failure, even before the next pack makes the
// replicas equal (rule K7).
func TestK7ExternallyPackedReplicaIsRecovered(t *testing.T) {
	eachKind(t, func(t *testing.T, w *world) {
		m := w.withExternalPack()
		for range 2 {
			w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, Times: 1})
			w.MustCommit(m, 1, storagetest.Pickled("missed by b2", 2))
			w.WantInSync("b1")
			<-time.After(time.Hour) // simulated time
			w.WantInSync("b1", "b2")
			if r := w.Record(); !slices.Equal(r.Unpacked, []string{"b1", "b2"}) {
				t.Errorf("unpacked are %v", r.Unpacked)
			}
			if rev, err := m.LoadBefore(t.Context(), 10, raidstorage.MaxTID); err != nil {
				t.Errorf("what b1 still has: %v, %v", rev, err)
			}
		}
		mustPack(t, m, raidstorage.MaxTID)
		w.wantPacked(w.Record().PackHorizon)
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}

// A lost object is also detected after the recovery of a replica that lacked only garbage (rule
// K7).
func TestVerifyFindsLossAfterAnExternallyPackedReplicaIsRecovered(t *testing.T) {
	eachKind(t, func(t *testing.T, w *world) {
		m := w.withExternalPack()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, Times: 1})
		w.MustCommit(m, 1, storagetest.Pickled("missed by b2", 2))
		<-time.After(time.Hour) // simulated time
		w.WantInSync("b1", "b2")
		if report := verify(t, m, raidstorage.VerifyOptions{}); report.Findings != 0 {
			t.Errorf("the report is %+v", report)
		}
		m.Close()
		w.packExternally(1, raidstorage.PackOptions{Through: w.Record().PackHorizon, Decided: true, Garbage: []raidstorage.OID{2}})
		w.wantLost(w.Start())
	})
}

// Two separately packed backends are down at the same time. Both rejoin, in either order (rule K7).
func TestK7TwoExternallyPackedReplicasAreRecovered(t *testing.T) {
	t.Parallel()
	for _, zeo := range []bool{false, true} {
		t.Run(fmt.Sprintf("ZEO servers %v", zeo), func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				w.Config.AutoRecover = raidstorage.AutoRecoverOn
				w.Config.WriteQuorum, w.Config.StartQuorum = 1, 1
				if zeo {
					w.MakeZEOLike("b1", "b2", "b3")
				}
				m := w.Start()
				w.tree(m)
				through := w.MustCommit(m, 0, storagetest.Pickled("root again", 1))
				m.Close()
				for _, i := range []int{0, 2} {
					w.packExternally(i, raidstorage.PackOptions{Through: through, GC: true})
				}
				m = w.Start()
				w.WantInSync("b1", "b2", "b3")
				w.SetDown(true, "b1", "b3")
				w.Backend("b1").CutOff()
				w.Backend("b3").CutOff()
				w.MustCommit(m, 1, storagetest.Pickled("missed by both"))
				w.WantInSync("b2")
				w.SetDown(false, "b1")
				<-time.After(time.Hour) // simulated time
				w.WantInSync("b1", "b2")
				w.SetDown(false, "b3")
				<-time.After(time.Hour) // simulated time
				w.WantInSync("b1", "b2", "b3")
				mustPack(t, m, raidstorage.MaxTID)
				w.wantPacked(w.Record().PackHorizon)
				w.WantEqual("b1", "b2", "b3")
			})
		})
	}
}
