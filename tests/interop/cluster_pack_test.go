//go:build interop

package interop_test

import "testing"

// TestClusterPacksKeepMovedItems packs with zeopack through a standby, before and after a failover.
func TestClusterPacksKeepMovedItems(t *testing.T) {
	t.Parallel()
	r := newEmbeddedRig(t, "one", "two", "three")
	r.clusterKeys = "lease 10s" // so that no watchdog kills a server on a busy machine
	r.start(r.hosts...)
	leader := r.settle()
	packThrough := func(standby *machine, items ...string) {
		t.Helper()
		must(t, ".", interpreter(t, "RAIDSTORAGE_PYTHON"), append([]string{"testdata/moved_items.py", standby.ip + embeddedZEO}, items...)...)
	}
	survivors := r.others(leader)
	packThrough(survivors[0], "first")

	leader.crash()
	standby := survivors[0]
	if r.leader() == standby {
		standby = survivors[1]
	}
	packThrough(standby, "first", "second")
}
