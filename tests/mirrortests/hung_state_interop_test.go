//go:build interop && linux

package mirrortests

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// A reservation of tids that was abandoned still takes effect. Skipping its range would date later
// transactions in the future.
func TestStalledStateDirectoryLeavesTIDsOnTime(t *testing.T) {
	disk := disktest.NewNetwork(t)
	start := time.Now()
	var elapsed atomic.Int64
	cfg := mirrorfixture.NewMemories(2).Config()
	cfg.Membership, cfg.StateDir = nil, disk.Dir
	cfg.Clock = func() time.Time { return start.Add(time.Duration(elapsed.Load())) }
	m := mirrorfixture.Open(t, cfg)
	commitAt := func(at time.Duration) raidstorage.TID {
		t.Helper()
		elapsed.Store(int64(at))
		tid, err := mirrorfixture.Commit(m, 1, "data")
		if err != nil {
			t.Fatal(err)
		}
		return tid
	}
	commitAt(0)
	disk.Hang()
	commitAt(6 * time.Second) // half of the reserved range is used, so this commit tries to extend it
	disk.Resume()
	for _, at := range []time.Duration{7 * time.Second, 11 * time.Second} {
		if ahead := commitAt(at).Time().Sub(cfg.Clock()); ahead > time.Second {
			t.Errorf("after %v, the tid is %v ahead of the clock", at, ahead)
		}
	}
}
