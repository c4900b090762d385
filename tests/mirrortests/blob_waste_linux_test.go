package mirrortests

import (
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The test is not parallel, because it counts the reads of the process.
func TestRestoringTheBlobsOfOneTransactionDoesNotRereadItForEach(t *testing.T) {
	for name, restore := range map[string]func(*disks){
		"in the background": func(*disks) { letPass(20 * time.Second) },
		"by a verification": func(d *disks) { verify(d.t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true}) },
	} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisks(t, 2)
			d.cfg.AutoRecover = raidstorage.AutoRecoverOn
			d.fill()
			d.spreadBlobs(4000, 100)
			d.removeBlobs(1, "0x00")
			info, err := os.Stat(d.file(0))
			wantSame(t, "stat", err, nil)
			before := testutil.BytesRead(t)
			restore(d)
			times := (testutil.BytesRead(t) - before) / info.Size()
			wantSame(t, "blob files", len(d.blobFiles(1)), len(d.blobFiles(0)))
			if times > 15 {
				t.Errorf("%s: the log was read %d times", name, times)
			}
		})
	}
}
