package daemon

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// Another mirror's tids are seconds ahead after a crash. The way back needs one moment before the restore of both.
func TestCommitsAfterARestoreFollowTheTIDsOfAllMirrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := mirrorfixture.NewWorld(t, 2)
		w.Config.Membership = &raidstorage.MemoryRegister{}
		m := w.Start()
		w.MustCommit(m, 1, "before")
		m.Close()
		other := raidstorage.TIDFromTime(time.Now().Add(3 * time.Second))
		if err := skipTIDs(t.Context(), w.Config.Membership, other); err != nil {
			t.Fatal(err)
		}
		if tid := w.MustCommit(w.Start(), 1, "after"); tid <= other {
			t.Errorf("the commit has tid %v, which is not after %v", tid, other)
		}
	})
}
