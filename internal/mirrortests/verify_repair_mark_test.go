package mirrortests

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/mirrortest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend that drops out while its blob is to be repaired, and is recovered at once,
// before the repair has failed, keeps its mark: that recovery did not look at the whole of it.
func TestARecoveryUnderWayDoesNotTakeTheMarkAway(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 1
	d.fill()
	d.rewriteBlob(1, "what the blob hXlds")
	reached, leave, recovered := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	var begun atomic.Bool
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Fail, Hook: func() {
		d.disable("b2")
		if _, err := mirrortest.Commit(d.m, 30, storagetest.Pickled("without it")); err != nil {
			t.Error(err)
		}
		// The recovery reads what it is to copy; there it waits until the mark is written.
		d.onIterate("b1", 0, 0, func() {
			if begun.CompareAndSwap(false, true) {
				close(reached)
				<-leave
			}
		})
		go func() { recovered <- d.m.Recover(t.Context(), "b2") }()
		<-reached
	}})
	report := d.repair()
	close(leave)
	err := <-recovered
	if err == nil || report.Repaired != 0 || report.Findings != 1 {
		t.Errorf("the recovery ended with %v, the report is %+v", err, report)
	}
	d.wantDamaged("b2")
	d.wantInSync("b1", "b3")
}

// A repair that fails leaves the mark of damage, whatever becomes of the backend: it is not
// taken for sound when it was opened again.
func TestFailedRepairsLeaveTheirMark(t *testing.T) {
	t.Parallel()
	for kind, fault := range map[string]storagetest.Fault{
		"fails":             {Kind: storagetest.Fail},
		"fails afterwards":  {Kind: storagetest.LoseReply},
		"loses its backend": {Kind: storagetest.Disconnect},
		"refuses":           {Kind: storagetest.Fail, Err: &raidstorage.InvalidError{Op: "mend", Reason: "no"}},
	} {
		fault.Call = storagetest.CallMend
		for what, do := range map[string]func(d *disks){
			"record": func(d *disks) { d.rot(1, "another object", 3, "#") },
			"blob":   func(d *disks) { d.rewriteBlob(1, "what the blob hXlds") },
		} {
			t.Run(what+" "+kind, func(t *testing.T) {
				t.Parallel()
				d := newDisks(t, 3)
				d.fill()
				do(d)
				d.faulty("b2").Inject(fault)
				report := d.repair()
				if report.Repaired != 0 || !slices.Equal(report.Degraded, []string{"b2"}) || len(report.Listed) == 0 || report.Listed[0].Repaired ||
					!strings.Contains(report.Listed[0].Detail, "repair failed") {
					t.Errorf("the report is %+v", report)
				}
				d.wantDamaged("b2")
				d.wantInSync("b1", "b3")
			})
			t.Run(what+" "+kind+", and too few others stay", func(t *testing.T) {
				t.Parallel()
				d := newDisks(t, 3)
				d.cfg.WriteQuorum = 3
				d.fill()
				do(d)
				d.faulty("b2").Inject(fault)
				report, err := d.m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true})
				if err != nil && fault.Kind != storagetest.Disconnect { // then there is no quorum at first
					t.Error(err)
				}
				if report.Repaired != 0 || len(report.Degraded) > 0 || err == nil && report.Kept == "" || len(report.Listed) == 0 || !report.Listed[0].Wrong {
					t.Errorf("the report is %+v", report)
				}
				d.wantDamaged("b2")
			})
		}
	}
}

// A storage that is busy, as with the dry run of a pack, has not failed to be repaired: its
// backend is treated as if nothing were to be repaired.
func TestRepairOfABusyStorageLeavesNoMark(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 3
	d.fill()
	d.rot(1, "another object", 3, "#")
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.Fail, Err: &raidstorage.BusyError{Op: "mend", Holder: "pack"}, Times: 2})
	report := d.repair()
	if report.Repaired != 0 || report.Kept == "" || report.Wrong["b2"] == 0 {
		t.Errorf("the report is %+v", report)
	}
	if damaged := d.m.Status().Membership.Damaged; len(damaged) > 0 {
		t.Errorf("by the record %v are damaged", damaged)
	}
	if report := d.repair(); report.Repaired != 1 || report.Findings != 1 {
		t.Errorf("later the report is %+v", report)
	}
	d.wantAsBefore()
}
