package mirrortests

import (
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A backend leaves during the repair of its blob, and its recovery starts before the repair has
// failed. It stays marked as damaged, because that recovery did not compare it in full.
func TestRunningRecoveryDoesNotClearTheDamageMark(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 1
	d.fill()
	d.rewriteBlob(1, "what the blob hXlds")
	reached, leave, recovered := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	var begun atomic.Bool
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Fail, Hook: func() {
		d.disable("b2")
		if _, err := mirrorfixture.Commit(d.m, 30, storagetest.Pickled("without it")); err != nil {
			t.Error(err)
		}
		// The recovery pauses in its read of the source until the mark is written.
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

// A storage that is busy, for example with a pack's dry run, has not failed its repair. The backend
// is treated as if no repair had been requested.
func TestRepairOfABusyStorageLeavesNoMark(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.WriteQuorum = 3
	d.fill()
	d.corruptFile(1, "another object", 3, "#")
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
