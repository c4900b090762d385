package mirrortests

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onCheckedFiles runs f in simulated time, with files that repair themselves. Reads prefer the first.
func onCheckedFiles(t *testing.T, n int, f func(*testing.T, *disks)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, n)
		d.cfg = raidstorage.Config{Membership: &d.reg, ReadPolicy: raidstorage.PrimaryFirst, CacheBytes: -1}
		for i, dir := range d.dirs {
			d.cfg.Backends = append(d.cfg.Backends, filestorage.Backend(mirrorfixture.Name(i), d.file(i), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}))
		}
		f(t, d)
	})
}

func (d *disks) blobFiles(i int) (paths []string) {
	for path := range d.all(i) {
		if strings.HasSuffix(path, ".blob") {
			paths = append(paths, path)
		}
	}
	return paths
}

func TestOneMissingBlobLeadsToTheOthers(t *testing.T) {
	onCheckedFiles(t, 2, func(t *testing.T, d *disks) {
		d.cfg.Scrub.Interval = 30 * 24 * time.Hour
		m := d.fill()
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), 9, 0, []byte(blobRecord), strings.NewReader("never read"))
		})
		letPass(time.Minute)
		wantSame(t, "scrubs of a new mirror", m.Status().Scrub.Runs, 0)
		for _, path := range d.blobFiles(0) {
			wantSame(t, "remove", os.Remove(path), nil)
		}
		_, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 4, d.tids[5]))
		wantSame(t, "read", err, nil)
		letPass(time.Minute)
		wantSame(t, "blob files", len(d.blobFiles(0)), 2)
	})
}
