package mirrortests

import (
	"errors"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
)

// A site that has moved from ZEO is uncompared until its first scrub. If a forced start took that for a sign of foreign
// files, their decay would replace the intact blobs of the other backend.
func TestMovedSiteThatIsForcedBeforeItsFirstScrubIsNotForeign(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.fillDocuments()
		for i := range 2 {
			wantSame(t, "remove", errors.Join(os.Remove(d.file(i)+".sums"), os.Remove(d.file(i)+blobdir.SumsSuffix)), nil)
		}
		d.cfg.Membership = new(raidstorage.MemoryRegister)
		d.cfg.AutoRecover = raidstorage.AutoRecoverOff // no scrub starts
		for range 2 {
			d.startAndSettle("b1", "b2")
			d.stop()
		}
		d.forceAndWant("b1", false)
	})
}
