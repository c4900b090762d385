package mirrortests

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

const blobRecord = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

// corruption is a named way to corrupt disks.
type corruption struct {
	name string
	do   func(d *disks)
}

// A repair based on a majority or on proof restores the disks byte for byte.
func TestRepair(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		corruption
		members int
		repairs int64
		of      []string
	}{
		{corruption{"a bit of an old revision", func(d *disks) { d.corruptFile(1, "first revision", 3, "#") }}, 3, 1, []string{"b2"}},
		{corruption{"a bit of a current revision", func(d *disks) { d.corruptFile(0, "another object", 3, "#") }}, 3, 1, []string{"b1"}},
		{corruption{"many bytes", func(d *disks) { d.corruptFile(2, "a third object, of", 0, strings.Repeat("\x00", 40)) }}, 3, 1, []string{"b3"}},
		{corruption{"two members at different places", func(d *disks) {
			d.corruptFile(0, "another object", 3, "#")
			d.corruptFile(2, "second revision", 3, "#")
		}}, 3, 2, []string{"b1", "b3"}},
		{corruption{"two members, two records of one object", func(d *disks) {
			d.corruptFile(0, "first revision", 3, "#")
			d.corruptFile(1, "second revision", 3, "#")
		}}, 3, 2, []string{"b1", "b2"}},
		{corruption{"a blob", func(d *disks) { d.rewriteBlob(1, "what the blob hXlds") }}, 3, 1, []string{"b2"}},
		{corruption{"a blob that is shorter", func(d *disks) { d.rewriteBlob(0, "what") }}, 3, 1, []string{"b1"}},
		{corruption{"a record and its blob", func(d *disks) {
			d.corruptFile(1, blobRecord, 3, "#")
			d.rewriteBlob(1, "what the blob hXlds")
		}}, 3, 2, []string{"b2", "b2"}},
		{corruption{"a record of one, and its blob of another", func(d *disks) {
			d.corruptFile(1, blobRecord, 3, "#")
			os.Remove(d.blob(2))
		}}, 3, 2, []string{"b2", "b3"}},
		{corruption{"an empty blob", func(d *disks) { d.rewriteBlob(0, "") }}, 3, 1, []string{"b1"}},
		{corruption{"a blob that is gone", func(d *disks) { os.Remove(d.blob(2)) }}, 3, 1, []string{"b3"}},
		{corruption{"a pickle that is none, of two members", func(d *disks) {
			d.corruptFile(1, "\x80\x03}X\x04\x00\x00\x00data}X\x04\x00\x00\x00textX\x0e\x00\x00\x00another", 2, "\xff")
		}}, 2, 1, []string{"b2"}},
		{corruption{"the same in the first of two members", func(d *disks) { d.corruptFile(0, "textX\x12\x00\x00\x00the first revision", 4, "\xff") }}, 2, 1, []string{"b1"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, c.members)
			m := d.fill()
			c.do(d)
			report := d.repair()
			if report.Repaired != c.repairs || report.Findings != c.repairs || len(report.Degraded) > 0 || report.Kept != "" || len(report.Unread) > 0 {
				t.Fatalf("the report is %+v", report)
			}
			for i, f := range report.Listed {
				if f.Backend != c.of[i] && !slices.Contains(c.of, f.Backend) || !f.Repaired || !f.Wrong || !strings.Contains(f.String(), "(repaired)") || !strings.Contains(f.Detail, "SHA-256") {
					t.Errorf("finding: %v", f)
				}
			}
			d.wantAsBefore()
			d.wantInSync([]string{"b1", "b2", "b3"}[:c.members]...)
			for _, b := range m.Status().Backends {
				if want := slices.Contains(c.of, b.Name); (b.Counters.Repairs > 0) != want || slices.ContainsFunc(b.History, func(e raidstorage.Event) bool {
					return e.Kind == raidstorage.EventRepair && strings.Contains(e.Reason, "SHA-256")
				}) != want {
					t.Errorf("%s: %+v, %v", b.Name, b.Counters, b.History)
				}
			}
			if _, err := mirrorfixture.Commit(m, 1, storagetest.Pickled("it goes on")); err != nil {
				t.Error(err)
			}
			if again := d.repair(); again.Findings != 0 {
				t.Errorf("afterwards: %v", again.Listed)
			}
			for i := range d.dirs {
				report, err := filestorage.Check(t.Context(), d.file(i), filestorage.InspectOptions{})
				if err != nil || report.Findings != 0 {
					t.Errorf("check of %s: %+v %v", mirrorfixture.Name(i), report, err)
				}
			}
		})
	}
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

// A header defines the identity of a record, so it is never overwritten. The damaged backend is
// degraded, and no byte changes on any replica, least of all on the intact ones.
func TestDamagedHeadersAreDegradedNotRepaired(t *testing.T) {
	t.Parallel()
	data := storagetest.Pickled("another object")
	for place, what := range map[int]string{5: "oid", 13: "tid", 29: "transaction", 33: "version", 40: "length"} {
		for _, members := range []int{2, 3} {
			t.Run(fmt.Sprint(what, " of ", members), func(t *testing.T) {
				t.Parallel()
				d := newDisks(t, members)
				d.fill()
				d.header(1, data, place)
				hurt := d.all(1)
				report := d.repair()
				if report.Repaired != 0 {
					t.Errorf("the report is %+v", report)
				}
				if what == "oid" && members == 2 {
					// Each backend has a record that the other lacks.
					if len(report.Degraded) > 0 || report.Kept == "" {
						t.Errorf("the report is %+v", report)
					}
				} else if !slices.Equal(report.Degraded, []string{"b2"}) {
					t.Errorf("the report is %+v", report)
				}
				d.wantAsBefore(1)
				for path, b := range d.all(1) {
					if !bytes.Equal(b, hurt[path]) {
						t.Errorf("%s was changed", path)
					}
				}
			})
		}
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
