//go:build long

package mirrortests

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

// Checksums identify the correct replica in a mirror of two, and in a mirror of three with two
// corrupted replicas.
func TestChecksumsIdentifyTheCorrectReplica(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		corruption
		members int
		repairs int64
	}{
		{corruption{"an old revision", func(d *disks) { d.corruptFile(1, "first revision", 3, "#") }}, 2, 1},
		{corruption{"a current revision", func(d *disks) { d.corruptFile(0, "another object", 3, "#") }}, 2, 1},
		{corruption{"each of two, at different places", func(d *disks) {
			d.corruptFile(0, "another object", 3, "#")
			d.corruptFile(1, "first revision", 3, "#")
		}}, 2, 2},
		{corruption{"two of three, in the same way", func(d *disks) {
			d.corruptFile(0, "another object", 3, "#")
			d.corruptFile(1, "another object", 3, "#")
		}}, 3, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := newDisks(t, c.members)
			d.durability = filestorage.Sync
			d.fill()
			c.do(d)
			if report := d.repair(); report.Repaired != c.repairs || report.Findings != c.repairs || len(report.Degraded) > 0 {
				t.Fatalf("the report is %+v", report)
			}
			d.wantAsBefore()
		})
	}
}

// A verification without repair also names the damaged replica, because the operator might
// otherwise keep that one. The intact replica is not degraded because others share the same damage.
func TestChecksumsIdentifyTheDamagedReplicaWithoutRepair(t *testing.T) {
	t.Parallel()
	for _, revision := range []string{"first revision", "another object"} { // an old revision and a current one
		for _, members := range []int{2, 3} {
			t.Run(fmt.Sprintf("%s, %d members", revision, members), func(t *testing.T) {
				t.Parallel()
				d := newDisks(t, members)
				d.durability = filestorage.Sync
				d.fill()
				damaged, all := []string{"b2", "b3"}[:members-1], []string{"b1", "b2", "b3"}[:members]
				for i := range damaged {
					d.corruptFile(i+1, revision, 3, "#")
				}
				report := verify(t, d.m, raidstorage.VerifyOptions{})
				for _, f := range report.Listed {
					if !slices.Contains(damaged, f.Backend) || !strings.Contains(f.String(), "another copy is correct") || strings.Contains(f.String(), "correct copy unknown") {
						t.Errorf("found: %v", f)
					}
				}
				if len(report.Listed) < len(damaged) || len(report.Degraded) > 0 {
					t.Errorf("the report is %+v", report)
				}
				d.wantInSync(all...)
				if report := d.repair(); report.Repaired != int64(len(damaged)) {
					t.Errorf("the report is %+v", report)
				}
				d.wantAsBefore()
			})
		}
	}
}
