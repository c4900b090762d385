package filestorage_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOptionalLoadDoesNotWaitForTheDisk(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	want := strings.Repeat("x", 400<<10)
	storagetest.Commit(t, s, map[storage.OID]string{1: want})
	storagetest.Commit(t, s, map[storage.OID]string{2: strings.Repeat("y", 8<<20)})
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err = errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)); err != nil {
		t.Fatal(err)
	}
	cached, err := osfile.NewCacheReader(f).Read(make([]byte, 1), 7<<20)
	evicted := !cached && err == nil // a file system in memory evicts nothing
	t.Log("evicted:", evicted)

	optional := loadhint.Optional(t.Context())
	rev, err := s.LoadBefore(optional, 1, storage.MaxTID)
	if evicted && !errors.Is(err, loadhint.ErrWouldWait) {
		t.Errorf("a load from the disk returned %v", err)
	}
	for deadline := time.Now().Add(time.Minute); err != nil && time.Now().Before(deadline); { // the kernel reads in the background
		rev, err = s.LoadBefore(optional, 1, storage.MaxTID)
	}
	if err != nil || string(rev.Data) != want {
		t.Errorf("a later load returned %d bytes, %v", len(rev.Data), err)
	}
	if _, err := s.LoadBefore(t.Context(), 2, storage.MaxTID); err != nil {
		t.Fatal(err)
	}
	if _, err := s.LoadBefore(optional, 2, storage.MaxTID); !errors.Is(err, loadhint.ErrWouldWait) {
		t.Errorf("a load of a large record returned %v", err)
	}
}

// A load that cannot ask the page cache, as on overlayfs, needs a worker and allocates more.
func TestALoadAllocatesOnce(t *testing.T) {
	dir := testutil.PreallocatingDir(t) // these file systems also allow reads from the page cache alone
	if err := unix.Cachestat(^uint(0), &unix.CachestatRange{}, &unix.Cachestat_t{}, 0); !errors.Is(err, unix.EBADF) {
		dir = testutil.MemoryDir(t) // the kernel or a sandbox lacks the call, which only tmpfs does not need
	}
	s := openFor(t, filepath.Join(dir, "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	for _, size := range []int{1, 300, 5000} {
		put(t, s, 1, string(bytes.Repeat([]byte{'x'}, size)))
		ctx := t.Context()
		n := testing.AllocsPerRun(1000, func() {
			if _, err := s.LoadBefore(ctx, 1, storage.MaxTID); err != nil {
				t.Error(err)
			}
		})
		if n > 1 && !raceEnabled {
			t.Errorf("%d bytes: %v allocations", size, n)
		}
	}
}
