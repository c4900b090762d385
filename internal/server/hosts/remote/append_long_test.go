//go:build long

package remote_test

import (
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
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

func TestBrokenStreamLeavesAPrefixAndResumes(t *testing.T) {
	t.Parallel()
	source := fillSource(t, 4, 90<<10) // the messages end within records and blobs
	want, longest := mustLog(t, source), 0
	for at := int64(1); ; at += 70 << 10 {
		link := new(fillLink)
		link.cutAt.Store(at)
		var target atomic.Value
		o := link.serve(t, keepOpened(fileWithBlobs(t), &target))
		broken := dial(t, o)
		if _, err := logcopy.Copy(t.Context(), broken, source, false); err == nil {
			break
		}
		noError(t, broken.Close()) // as a mirror does, or it would reconnect and revoke the next session
		s := dial(t, o)
		got := mustLog(t, target.Load().(storage.Storage))
		if longest = max(longest, len(got)); len(got) > 0 && !reflect.DeepEqual(want[:len(got)], got) {
			t.Fatalf("cut after %d bytes: the log is no prefix", at)
		}
		_, err := logcopy.Copy(t.Context(), s, source, false)
		noError(t, err)
		wantSameLog(t, source, target.Load().(storage.Storage))
	}
	t.Logf("the longest prefix had %d transactions", longest)
}
