package mirrortests

import (
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// corruption is a named way to corrupt disks.
type corruption struct {
	name string
	do   func(d *disks)
}

// An undecidable difference is reported for both replicas, and no backend is degraded or modified.
func TestRepairOfAnUndecidableDifferenceChangesNothing(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		corruption
		members  int
		findings int64
	}{
		{corruption{"a bit of text, of two members", func(d *disks) { d.corruptFile(1, "another object", 3, "#") }}, 2, 4}, // also found as a current object
		{corruption{"three different ones", func(d *disks) {
			d.corruptFile(1, "first revision", 3, "#")
			d.corruptFile(2, "first revision", 2, "#")
		}}, 3, 3},
		{corruption{"a blob, of two members", func(d *disks) { d.rewriteBlob(1, "what the blob hXlds") }}, 2, 2},
		{corruption{"a reference of an old revision, of two members", func(d *disks) {
			d.corruptFile(1, "first revisionsX\x01\x00\x00\x00aC\x08\x00\x00\x00\x00\x00\x00\x00\x02", 24, "\x40")
		}}, 2, 2},
		{corruption{"a reference to nothing, of two members", func(d *disks) { d.corruptFile(1, "C\x08\x00\x00\x00\x00\x00\x00\x00\x02Q", 4, "\x40") }}, 2, 4},
		{corruption{"both pickles are none", func(d *disks) {
			d.corruptFile(0, "textX\x12\x00\x00\x00the first", 4, "\xff")
			d.corruptFile(1, "textX\x12\x00\x00\x00the first", 5, "\xff\xff\xff\xff")
		}}, 2, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, c.members)
			d.fill()
			c.do(d)
			for i := range d.dirs {
				d.good[i] = d.all(i)
			}
			report := d.repair()
			if report.Repaired != 0 || report.Findings != c.findings || len(report.Wrong) > 0 || len(report.Degraded) > 0 {
				t.Errorf("the report is %+v", report)
			}
			d.wantAsBefore()
			d.wantInSync([]string{"b1", "b2", "b3"}[:c.members]...)
			if _, err := mirrorfixture.Commit(d.m, 1, storagetest.Pickled("it goes on")); err != nil {
				t.Error(err)
			}
		})
	}
}

// A record that is corrupted after its transaction was compared is found among the current objects,
// and is repaired too.
func TestRepairOfCurrentObjects(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.wrapped = true
	d.fill()
	var once sync.Once
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallCurrentRecords, Kind: storagetest.Observe, Hook: func() {
		once.Do(func() { d.corruptFile(1, "another object", 3, "#") })
	}})
	if report := d.repair(); report.Repaired != 1 || report.Findings != 1 || report.Listed[0].Kind != raidstorage.FindingRecord || report.Listed[0].TID != d.tids[3] {
		t.Errorf("the report is %+v", report)
	}
	d.wantAsBefore()
	d.wantInSync("b1", "b2", "b3")
}
