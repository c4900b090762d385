package filestorage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// openBulk opens a storage that stages all but the first after deferred blobs in bulk.
func openBulk(t *testing.T, after int64, syncFS func(*os.File) error) (s *filestorage.Storage, path string) {
	t.Helper()
	path = filepath.Join(testutil.MemoryDir(t), "Data.fs")
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{BlobDir: path + ".blobs"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() }) // it may have failed
	filestorage.SetBulkSync(s, after, syncFS)
	return s, path
}

func deferBlobs(t *testing.T, s *filestorage.Storage, first, n storage.OID) {
	t.Helper()
	for oid := range n {
		if err := commitBlob(t.Context(), s, storage.Meta{Deferred: true}, first+oid); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSyncsOfBulkWorkDoNotGrowWithItsBlobs(t *testing.T) {
	t.Parallel()
	count := func(blobs storage.OID) int64 {
		var syncs atomic.Int64
		sync := func(*os.File) error { syncs.Add(1); return nil }
		s, path := openBulk(t, 4, sync)
		filestorage.SetBlobSync(s, sync)
		deferBlobs(t, s, 1, blobs)
		if err := errors.Join(s.Flush(t.Context()), s.Close()); err != nil {
			t.Fatal(err)
		}
		if n, err := checkBlobs(path); n != int(blobs) || err != nil {
			t.Errorf("%d of %d blobs: %v", n, blobs, err)
		}
		return syncs.Load()
	}
	if few, many := count(20), count(200); many > few {
		t.Errorf("%d syncs for 20 blobs, and %d for 200", few, many)
	}
}

// The last step of a resync blocks commits, so it must not wait for unrelated data.
func TestFewDeferredBlobsDoNotSyncTheFileSystem(t *testing.T) {
	t.Parallel()
	var syncs atomic.Int64
	s, _ := openBulk(t, 4, func(*os.File) error { syncs.Add(1); return nil })
	for i, blobs := range []storage.OID{20, 2, 2} {
		syncs.Store(0)
		deferBlobs(t, s, storage.OID(100*i), blobs)
		if err := s.Flush(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if syncs.Load() != 0 {
		t.Error("the file system was synced")
	}
}

func TestBulkWorkWaitsForNoUnrelatedData(t *testing.T) {
	t.Parallel()
	for _, sameDisk := range []bool{true, false} {
		written := make(chan struct{})
		s, _ := openBulk(t, 0, func(*os.File) error { <-written; return nil })
		filestorage.SetMuchUnwritten(s)
		if sameDisk {
			deferBlobs(t, s, 1, 5)
			if err := s.Flush(t.Context()); err != nil {
				t.Error(err)
			}
			close(written)
			continue
		}
		close(written)
		oid := storage.OID(0)
		testutil.Eventually(t, 2*time.Minute, time.Millisecond, "a bulk blob", func() bool {
			oid++
			deferBlobs(t, s, oid, 1)
			return filestorage.BulkUsers(s) > 0
		})
	}
}

// A leftover under its final name may later be taken for the last copy of a lost blob.
func TestBulkBlobIsSyncedBeforeItIsNamedAndReadableAtOnce(t *testing.T) {
	t.Parallel()
	var named []int // at each sync
	s, _ := openBulk(t, 0, func(dir *os.File) error {
		named = append(named, 0)
		return filepath.WalkDir(dir.Name(), func(path string, _ fs.DirEntry, err error) error {
			if strings.HasSuffix(path, ".blob") {
				named[len(named)-1]++
			}
			return err
		})
	})
	aborted := begin(t, s, storage.Meta{Deferred: true})
	err := storage.StoreBlob(t.Context(), aborted, 9, 0, []byte(blobRecord), strings.NewReader("aborted"))
	if _, voted := aborted.Vote(t.Context()); errors.Join(err, voted, aborted.Abort(t.Context())) != nil {
		t.Fatal(err, voted)
	}
	tid := commit(t, s, storage.Meta{Deferred: true}, func(txn storage.Txn) error {
		return errors.Join(storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("replaced")),
			storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("3:one")))
	})
	if folder, err := s.BlobFolder(1); err != nil || os.Remove(folder) != nil { // as a pack may
		t.Fatal("cannot remove the object's empty directory", err)
	}
	wantBlob(t, s, 1, tid, "3:one")
	if len(named) != 2 || named[0] != 0 || named[1] != 1 {
		t.Errorf("blobs with their final names at each sync: %v, want [0 1]", named)
	}
	if n := filestorage.BulkUsers(s); n != 0 {
		t.Errorf("%d blobs keep the directory open", n)
	}
}

// Without rule G9: the transactions are finished although their blobs may be lost.
func TestFailedSyncOfTheFileSystemCommitsNoBlob(t *testing.T) {
	t.Parallel()
	for failAt := range int64(2) {
		var syncs atomic.Int64
		s, path := openBulk(t, 0, func(*os.File) error {
			if syncs.Add(1) == failAt+1 {
				return syscall.EIO
			}
			return nil
		})
		putBlob(t, s, 1, "3:one")
		deferBlobs(t, s, 2, 3)
		wantErr[*storage.ReadOnlyError](t, s.Flush(t.Context()))
		_ = s.Close() // it has failed
		if blobs, err := checkBlobs(path); blobs != 1 || err != nil {
			t.Errorf("sync %d: %d blobs remain, want only the earlier one: %v", failAt, blobs, err)
		}
	}
}

// A commit's fsync would otherwise wait for a disk request for each blob that the pack has linked.
func TestPackWritesBackTheLinksToOldBlobsAsItGoes(t *testing.T) {
	t.Parallel()
	var syncs atomic.Int64
	s, _ := openBulk(t, 0, func(*os.File) error { syncs.Add(1); return nil })
	put(t, s, 0, "old")
	deferBlobs(t, s, 1, 600)
	last := put(t, s, 0, "new")
	syncs.Store(0)
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last}); err != nil || syncs.Load() < 2 || syncs.Load() > 10 {
		t.Errorf("%d syncs for 600 blobs: %v", syncs.Load(), err)
	}
}
