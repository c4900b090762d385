//go:build interop && linux

package interop_test

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// The first backend is cached, and the second is not.
func TestScrubLeavesThePageCacheAsItIs(t *testing.T) {
	t.Parallel()
	ctx, disk := t.Context(), disktest.New(t, "ext4", 256<<20)
	cfg := raidstorage.Config{StateDir: t.TempDir()}
	for _, name := range []string{"warm", "cold"} {
		dir := filepath.Join(disk.Dir, name)
		testutil.Must(t, os.Mkdir(dir, 0o700))
		cfg.Backends = append(cfg.Backends, filestorage.Backend(name, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"}))
	}
	cfg.Scrub = raidstorage.Scrub{Interval: time.Second, BytesPerSecond: 1 << 30}
	m, err := raidstorage.Open(ctx, cfg)
	testutil.Must(t, err)
	defer m.Close()
	oids, err := m.NewOIDs(ctx, 2)
	testutil.Must(t, err)
	var serial storage.TID
	commit := func(recordSize, blobSize int) {
		serial, err = storage.Update(ctx, m, storage.Meta{}, func(txn storage.Txn) error {
			blob := strings.NewReader(strings.Repeat("b", blobSize))
			return errors.Join(txn.Store(ctx, oids[0], serial, make([]byte, recordSize)), storage.StoreBlob(ctx, txn, oids[1], serial, []byte("blob"), blob))
		})
		testutil.Must(t, err)
	}
	for i := range 40 {
		commit(500_000, []int{1000, 100_000, 1_500_000}[i%3])
	}
	commit(100, 100) // the periodic sample of blobs loads current records through the cache, so these are small
	files := func(name string) []string {
		blobs, err := filepath.Glob(filepath.Join(disk.Dir, name, "blobs") + strings.Repeat("/0x*", 9))
		testutil.Must(t, err)
		return append(blobs, filepath.Join(disk.Dir, name, "Data.fs"))
	}
	pages := func() map[string]uint64 {
		sums := make(map[string]uint64)
		for _, name := range []string{"warm", "cold"} {
			for _, path := range files(name) {
				cached, _ := disk.CachedPages(path)
				sums[name+filepath.Ext(path)] += cached
			}
		}
		return sums
	}
	disk.Evict()
	for _, path := range files("warm") {
		read(t, path)
	}
	before, runs := pages(), m.Status().Scrub.Runs
	testutil.Eventually(t, time.Minute, 10*time.Millisecond, "a whole scrub", func() bool { return m.Status().Scrub.Runs >= runs+2 })
	after := pages()
	t.Logf("cached pages: %v before, %v after", before, after)
	const tail = 64 // the health check and the sample of blobs read the last transaction
	if !maps.EqualFunc(before, after, func(before, after uint64) bool { return before <= after && after <= before+tail }) {
		t.Error("the scrub has changed the page cache")
	}
}
