//go:build long

package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A returning replica keeps a live object that another has lost, so that a verification finds the
// faulty one.
//
// Without rule K9: One backend has lost a live object. The next backend recovered from it drops
// that object too, and the two outvote the rest.
func TestARecoveryDoesNotSpreadALoss(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.withLostLiveObject()
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, Times: 1})
		w.MustCommit(m, 1, storagetest.Pickled("missed by b3", 2))
		w.WantInSync("b1", "b2")
		<-time.After(time.Hour) // simulated time
		w.WantInSync("b1", "b2", "b3")
		for _, i := range []int{0, 2} {
			mirrorfixture.WantData(t, w.Disks[i], 2, storagetest.Pickled("grandchild"))
		}
		verify(t, m, raidstorage.VerifyOptions{})
		w.WantInSync("b1", "b3")
		<-time.After(time.Hour) // simulated time
		mirrorfixture.WantData(t, m, 2, storagetest.Pickled("grandchild"))
	})
}
