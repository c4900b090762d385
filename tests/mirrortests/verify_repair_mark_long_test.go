//go:build long

package mirrortests

import (
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A failed repair leaves the backend marked as damaged, so that it is not considered intact after
// it is reopened.
func TestFailedRepairMarksTheBackendAsDamaged(t *testing.T) {
	t.Parallel()
	for kind, fault := range map[string]storagetest.Fault{
		"fails":             {Kind: storagetest.Fail},
		"fails afterwards":  {Kind: storagetest.LoseReply},
		"loses its backend": {Kind: storagetest.Disconnect},
		"refuses":           {Kind: storagetest.Fail, Err: &raidstorage.InvalidError{Op: "mend", Reason: "no"}},
	} {
		fault.Call = storagetest.CallMend
		for what, do := range map[string]func(d *disks){
			"record": func(d *disks) { d.corruptFile(1, "another object", 3, "#") },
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
				if err != nil && fault.Kind != storagetest.Disconnect { // after a disconnect, there is no quorum at first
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
