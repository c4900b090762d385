//go:build long

package remote_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// With an older host, a fill still costs round trips for each transaction.
func TestRoundTripsOfAFillDoNotGrow(t *testing.T) {
	t.Parallel()
	fill := func(n int, old bool, role raidstorage.Role) int64 {
		link, source := &fillLink{old: old}, fillSource(t, n, 150<<10)
		last, err := source.LastTID(t.Context())
		noError(t, err)
		var target atomic.Value
		m := fillMirror(t, source, link.serve(t, keepOpened(fileWithBlobs(t), &target)), role)
		testutil.Eventually(t, time.Minute, time.Millisecond, "the fill", func() bool {
			b := m.Status().Backends[1]
			return b.LastTID == last && (b.State == raidstorage.StateInSync || b.State == raidstorage.StateFollowing)
		})
		trips := link.trips.Load()
		noError(t, m.Promote(t.Context(), "b"))
		_, err = mirrorfixture.Commit(m, 1<<30, "afterwards")
		noError(t, err)
		if b := m.Status().Backends[1]; b.State != raidstorage.StateInSync || b.Counters.Faults != 0 {
			t.Errorf("the target is %v after %d faults: %s", b.State, b.Counters.Faults, b.Reason)
		}
		wantSameLog(t, source, target.Load().(storage.Storage))
		return trips
	}
	for _, role := range []raidstorage.Role{raidstorage.RoleFull, raidstorage.RoleAsync} {
		small, large, old := fill(5, false, role), fill(200, false, role), fill(20, true, role)
		if t.Logf("%v: %d and %d round trips, %d with an older host", role, small, large, old); large > small+15 || old < small+30 {
			t.Error("unexpected round trips")
		}
	}
}
