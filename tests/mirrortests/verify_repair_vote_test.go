package mirrortests

import (
	"context"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// If an intact backend leaves between the comparison and the repair, the damaged replicas must not
// become the majority and overwrite the intact one.
func TestRepairCountsBackendsThatLeftAfterTheComparison(t *testing.T) {
	t.Parallel()
	t.Run("record", func(t *testing.T) {
		t.Parallel()
		d := newDisks(t, 4)
		d.fill()
		d.corruptWith(func() {
			d.corruptFile(2, "another object", 3, "#")
			d.corruptFile(3, "another object", 3, "#")
		})
		dropped := false
		d.onIterate("b4", d.tids[3], 1, func() { dropped = true; d.disable("b1") })
		if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || len(report.Degraded) > 0 {
			t.Errorf("the report is %+v", report)
		}
		if !dropped {
			t.Error("b1 did not drop out")
		}
		d.wantUnchanged()
		d.wantInSync("b2", "b3", "b4")
	})
	t.Run("blob", func(t *testing.T) {
		t.Parallel()
		d := newDisks(t, 4)
		d.fill()
		d.corruptWith(func() {
			d.rewriteBlob(2, "what the blob hXlds")
			d.rewriteBlob(3, "what the blob hXlds")
		})
		n := 0
		d.failBlobs("b4", func(context.Context) error {
			if n++; n == 3 { // the others have been read and counted
				d.disable("b1")
			}
			return nil
		})
		if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || len(report.Degraded) > 0 {
			t.Errorf("the report is %+v", report)
		}
		if n < 3 {
			t.Error("b1 did not drop out")
		}
		d.wantUnchanged()
		d.wantInSync("b2", "b3", "b4")
	})
}

// If some backends cannot be read again, nothing is repaired and the finding remains.
func TestFindingsRemainIfABackendCannotBeReread(t *testing.T) {
	t.Parallel()
	for what, hurt := range map[string]func(d *disks){
		"record": func(d *disks) { d.corruptFile(1, "first revision", 3, "#") },
		"blob":   func(d *disks) { d.rewriteBlob(1, "what the blob hXlds") },
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, 3)
			d.fill()
			d.corruptWith(func() { hurt(d) })
			tid := d.tids[1]
			if what == "blob" {
				tid = d.tids[5]
			}
			d.onIterate("b3", tid, 1, func() {
				d.faulty("b3").Clear()
				d.faulty("b3").Inject(storagetest.Fault{Call: storagetest.CallIterate, Times: 1})
			})
			if report := d.repair(); report.Repaired != 0 || report.Findings != 1 || report.Wrong["b2"] != 1 || !slices.Equal(report.Degraded, []string{"b2"}) {
				t.Errorf("the report is %+v", report)
			}
			d.wantUnchanged()
		})
	}
}

// The validity of a pickle decides only in a mirror of two. A third backend may have better
// evidence.
func TestRepairWaitsForAnUnavailableThirdBackend(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 1
	d.fill()
	d.disable("b3")
	d.corruptWith(func() { d.corruptFile(1, "textX\x0e\x00\x00\x00another object", 4, "\xff") })
	if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v", report)
	}
	d.wantUnchanged()
	d.wantInSync("b1", "b2")
}

// A majority with the same copied damage does not overrule an intact replica.
func TestDamagedMajorityDoesNotOverwriteAnIntactReplica(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 1
	d.fill()
	d.corruptWith(func() {
		for i := range 2 {
			d.corruptFile(i, "textX\x12\x00\x00\x00the first", 4, "\xff")
		}
	})
	if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v", report)
	}
	d.wantUnchanged()
	d.wantInSync("b1", "b2", "b3")
}

// A header is damaged after the logs were compared. A correct index is not reverted, and the intact
// backend is not degraded.
func TestDamageAfterTheLogComparisonDegradesNoIntactBackend(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	d.wrapped = true
	d.fill()
	var once sync.Once
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallCurrentRecords, Kind: storagetest.Observe, Hook: func() {
		once.Do(func() { d.corruptWith(func() { d.header(1, storagetest.Pickled("the second revision", 3), 5) }) })
	}})
	report := d.repair()
	if report.Repaired != 0 || report.Findings == 0 || slices.Contains(report.Degraded, "b1") {
		t.Errorf("the report is %+v", report)
	}
	d.wantUnchanged()
	if r, err := d.reg.Load(t.Context()); err != nil || !slices.Contains(r.InSync, "b1") || len(r.Damaged) > 1 {
		t.Errorf("the record is %+v (%v)", r, err)
	}
}

// The scrub and Verify repair only on request.
func TestScrubAndVerifyRepairOnlyOnRequest(t *testing.T) {
	t.Parallel()
	for _, off := range []bool{false, true} {
		d := newDisks(t, 3)
		d.cfg.Scrub = raidstorage.Scrub{Interval: time.Hour, Repair: !off}
		d.cfg.Scrub.Interval = time.Millisecond
		d.fill()
		d.corruptFile(1, "another object", 3, "#")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		for e := range d.m.Watch(ctx) {
			if s := scrub(t, d.m); e.Kind == raidstorage.EventScrub && s.Findings > 0 {
				break
			}
		}
		s := scrub(t, d.m)
		if s.Findings == 0 || (s.Repaired > 0) == off || s.Repair == off {
			t.Errorf("off %v: %+v", off, s)
		}
		if off {
			d.wantInSync("b1", "b3")
		} else {
			d.wantInSync("b1", "b2", "b3")
			d.wantAsBefore()
		}
		d.m.Close()
	}
	d := newDisks(t, 3)
	d.fill()
	d.corruptWith(func() { d.corruptFile(1, "another object", 3, "#") })
	if report := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true}); report.Repaired != 0 || !slices.Equal(report.Degraded, []string{"b2"}) {
		t.Errorf("Verify: %+v", report)
	}
	d.wantUnchanged()
}

// A backend that joins between the comparison and the repair was not compared, and may have copied
// the damage. It must not give the damaged version a majority.
func TestRepairIgnoresBackendsThatWereNotCompared(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 1
	d.fill()
	d.disable("b3")
	d.corruptWith(func() {
		d.corruptFile(0, "another object", 3, "#")
		d.corruptFile(2, "another object", 3, "#")
	})
	joined := false
	d.onIterate("b2", d.tids[3], 1, func() {
		joined = true
		if err := d.m.Recover(t.Context(), "b3"); err != nil {
			t.Error(err)
		}
	})
	if report := d.repair(); report.Repaired != 0 || report.Findings == 0 || len(report.Degraded) > 0 {
		t.Errorf("the report is %+v", report)
	}
	if !joined {
		t.Error("b3 did not come back")
	}
	d.wantUnchanged()
	d.wantInSync("b1", "b2", "b3")
}

// Two backends whose blobs are hard links to one file count as a single replica.
func TestRepairCountsALinkedBlobOnce(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.fill()
	d.corruptWith(func() {
		d.rewriteBlob(0, "what the blob hXlds")
		path := d.blob(1)
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
		if err := os.Link(d.blob(0), path); err != nil {
			t.Fatal(err)
		}
	})
	if report := d.repair(); report.Repaired != 0 || report.Findings == 0 {
		t.Errorf("the report is %+v", report)
	}
	d.wantUnchanged()
}
