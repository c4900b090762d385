//go:build long

package mirrortests

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Two of three are a majority, but no longer once one of them has left.
func TestRepairNeedsTheMajorityAtThatMoment(t *testing.T) {
	t.Parallel()
	t.Run("record", func(t *testing.T) {
		t.Parallel()
		d := newDisks(t, 3)
		d.cfg.WriteQuorum = 1
		d.fill()
		d.corruptWith(func() { d.corruptFile(1, "another object", 3, "#") })
		d.onIterate("b3", d.tids[3], 1, func() { d.disable("b1") })
		if report := d.repair(); report.Repaired != 0 || report.Findings == 0 {
			t.Errorf("the report is %+v", report)
		}
		d.wantUnchanged()
	})
	for _, gone := range []string{"b1", "b3"} { // the source of the copy, and another voter
		t.Run("blob, without "+gone, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, 3)
			d.cfg.WriteQuorum = 1
			d.fill()
			d.corruptWith(func() { d.rewriteBlob(1, "what the blob hXlds") })
			d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Observe, Hook: func() { d.disable(gone) }})
			report := d.repair()
			if report.Repaired != 0 || report.Findings != 1 || len(report.Degraded) > 0 || !strings.Contains(report.Listed[0].Detail, "nothing was changed") {
				t.Errorf("the report is %+v", report)
			}
			d.wantUnchanged()
		})
	}
	for i, voter := range []int{0, 1, 2, 0} {
		members := 3 + i/3*2 // last case: four of five agree, but the source has changed
		t.Run(fmt.Sprintf("blob, of %d, of which the file of %s has changed since", members, mirrorfixture.Name(voter)), func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, members)
			d.fill()
			d.rewriteBlob(1, "what the blob hXlds")
			d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Observe, Hook: func() {
				d.corruptWith(func() { d.rewriteBlob(voter, "what the blob hZlds") })
			}})
			report := d.repair()
			if report.Repaired != 0 || report.Findings != 1 {
				t.Errorf("the report is %+v", report)
			}
			d.wantUnchanged()
		})
	}
}

// A ZEO server counts toward the majority, but is degraded instead of repaired.
func TestZEOBackendVotesButIsNotRepaired(t *testing.T) {
	t.Parallel()
	for what, hurt := range map[string]func(d *disks, i int){
		"record":                func(d *disks, i int) { d.corruptFile(i, "another object", 3, "#") },
		"blob":                  func(d *disks, i int) { d.rewriteBlob(i, "what the blob hXlds") },
		"a pickle that is none": func(d *disks, i int) { d.corruptFile(i, "textX\x0e\x00\x00\x00another object", 4, "\xff") },
	} {
		for _, members := range []int{2, 3} {
			if members == 2 && !strings.Contains(what, "pickle") {
				continue
			}
			t.Run(fmt.Sprintf("%s, %d members", what, members), func(t *testing.T) {
				t.Parallel()
				t.Run("of a file", func(t *testing.T) {
					d := newDisks(t, members)
					d.served(members - 1)
					d.fill()
					hurt(d, 0)
					if report := d.repair(); report.Repaired != 1 || report.Findings != 1 {
						t.Errorf("the report is %+v", report)
					}
					d.wantAsBefore()
					d.wantInSync([]string{"b1", "b2", "b3"}[:members]...)
					d.m.Close()
				})
				t.Run("of the server", func(t *testing.T) {
					d := newDisks(t, members)
					d.served(members - 1)
					d.fill()
					d.corruptWith(func() { hurt(d, members-1) })
					report := d.repair()
					if report.Repaired != 0 || !slices.Equal(report.Degraded, []string{mirrorfixture.Name(members - 1)}) || !strings.Contains(report.Listed[0].Detail, "replace it with an empty storage") {
						t.Errorf("the report is %+v", report)
					}
					d.wantUnchanged()
					d.wantDamaged(mirrorfixture.Name(members - 1))
					d.m.Close()
				})
			})
		}
	}
}
