package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func instanceOf(class string) string { return "\x80\x03cshop\n" + class + "\nq\x00.\x80\x03K\x01." }

func countsOf(report zeoserver.Conflicts) map[storage.OID]zeoserver.ConflictCounts {
	counts := make(map[storage.OID]zeoserver.ConflictCounts)
	for _, o := range report.Objects {
		counts[o.OID] = o.Counts
	}
	return counts
}

func TestOneFailureRanksAboveAnyNumberOfMerges(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	c := srv.connect(t)
	sets := func(serial storage.TID, record string) (writes []write) {
		for oid := range uint64(600) { // more than the server tracks
			writes = append(writes, write{10 + oid, serial, record})
		}
		return writes
	}
	first := c.commit(append(sets(0, setOf(1)), write{1, 0, setOf(1)})...)
	c.commit(append(sets(first, setOf(1, 2)), write{1, first, setOf(1, 2)})...)
	c.stage(1, write{1, first, setOf(1, 2)})
	c.call("vote", number(1))
	c.must("tpc_abort", number(1))
	for n := range byte(3) {
		c.commit(sets(first, setOf(1, 3+n))...)
	}
	report := srv.Conflicts(t.Context(), "1", 2)
	if report.Total != (zeoserver.ConflictCounts{Failed: 1, Merged: 1800}) || len(report.Objects) != 2 {
		t.Fatalf("%+v", report)
	}
	if o := report.Objects[0]; o.OID != 1 || !strings.Contains(o.Examples[0].Reason, "both transactions inserted the same key") {
		t.Errorf("the first object is %+v", o)
	}
}

func TestAReadConflictDoesNotHideTheOtherObstacles(t *testing.T) {
	t.Parallel()
	for _, stageMemory := range []int64{0, 1} { // in memory, in a file
		srv := serve(t, zeoserver.Config{StageMemoryBytes: stageMemory})
		c := srv.connect(t)
		first := c.commit(write{1, 0, "x"}, write{2, 0, "x"}, write{3, 0, setOf(1)}, write{4, 0, setOf(1)}, write{5, 0, "x"}, write{6, 0, "x"})
		c.commit(write{1, first, "y"}, write{2, first, "y"}, write{3, first, setOf(1, 2)}, write{4, first, setOf(1, 2)})
		c.tpcBegin(1)
		for _, o := range []uint64{1, 2, 5} {
			c.queue("checkCurrentSerialInTransaction", oid(o), tid(first), number(1))
		}
		for _, w := range []struct {
			oid    uint64
			record string
		}{{3, setOf(1, 2)}, {4, setOf(1, 3)}, {6, "z"}} {
			c.queue("storea", oid(w.oid), tid(first), data(w.record), number(1))
		}
		c.call("vote", number(1))
		report := srv.Conflicts(t.Context(), "1", 10)
		if diff := cmp.Diff(countsOf(report), map[storage.OID]zeoserver.ConflictCounts{1: {Read: 1}, 2: {Read: 1}, 3: {Failed: 1}}); diff != "" {
			t.Errorf("(-got +want):\n%s", diff)
		}
		if n := report.Total; n.Failed+n.Read != 1 || n.Merged != 0 {
			t.Errorf("one transaction counts as %+v", n)
		}
	}
}

func TestAConflictThatClientsResolveIsNotBlamedForAFailure(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{ClientConflictResolution: true})
	c := srv.connect(t)
	all := func(serial storage.TID) []write {
		return []write{{1, serial, instanceOf("Counter")}, {2, serial, instanceOf("Queue")}, {3, serial, instanceOf("Cart")}, {4, serial, instanceOf("Queue")}}
	}
	first := c.commit(all(0)...)
	second := c.commit(all(first)...)
	c.stage(1, all(first)[3])
	c.must("vote", number(1))
	c.queue("storea", oid(4), tid(second), data(instanceOf("Queue")), number(1))
	c.must("vote", number(1))
	c.must("tpc_finish", number(1))

	c.stage(2, all(first)[:3]...)
	c.must("vote", number(2))
	c.must("tpc_abort", number(2)) // the client has given up at object 1
	want := map[storage.OID]zeoserver.ConflictCounts{1: {Failed: 1}, 3: {Failed: 1}, 4: {Resolved: 1}}
	if diff := cmp.Diff(countsOf(srv.Conflicts(t.Context(), "1", 10)), want); diff != "" {
		t.Errorf("(-got +want):\n%s", diff)
	}
}
