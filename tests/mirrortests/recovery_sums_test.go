package mirrortests

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// The copy of a damaged blob must not get valid sums, end the warning, or overwrite an intact file (rule V16).
func TestFillDoesNotHideADamagedBlob(t *testing.T) {
	const accepted = 2 // instead of the backend that gets the intact file
	for way, pieces := range map[string]string{"records": "", "bytes": "ab"} {
		for cure := range accepted + 1 {
			t.Run(fmt.Sprint(way, cure), func(t *testing.T) {
				onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
					put := func(i int, contents string) {
						path := d.blobFiles(i)[0]
						wantSame(t, "write", errors.Join(os.Remove(path), os.WriteFile(path, []byte(contents), 0o400)), nil)
					}
					d.fill()
					d.disable("b2")
					synctest.Wait()
					wantSame(t, "new disk", errors.Join(os.RemoveAll(d.dirs[1]), os.Mkdir(d.dirs[1], 0o700)), nil)
					f := &byteFill{disks: d, target: 1}
					f.grow(pieces)
					want := "what the blob HOLDS"
					put(0, want)
					f.wantFilled(way == "bytes")
					wantSame(t, "warning", warnsOfDamage(d.m), true)
					wantSame(t, "close", d.m.Close(), nil)
					d.m = mirrorfixture.Open(t, d.cfg)
					opts := raidstorage.VerifyOptions{Blobs: true}
					wantSame(t, "findings", verify(t, d.m, opts).Findings, 2)
					wantSame(t, "warning after a restart", warnsOfDamage(d.m), true)
					if cure == accepted {
						opts.Repair, opts.AcceptDamage = true, true
					} else {
						want = "what the blob holds"
						put(cure, want)
					}
					verify(t, d.m, opts)
					f.wantVerified()
					wantSame(t, "warning at the end", warnsOfDamage(d.m), false)
					for i := range d.dirs {
						wantSame(t, "blob", string(d.all(i)[d.blobFiles(i)[0]]), want)
					}
				})
			})
		}
	}
}
