package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// otherFileSystem returns a directory on another file system than t.TempDir, where the system has one.
func otherFileSystem(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "blobs-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func TestBlobsBehindALinkToAnotherFileSystem(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	other := otherFileSystem(t)
	if err := os.Symlink(other, filepath.Join(dir, "0x00")); err != nil {
		t.Fatal(err)
	}
	put(t, s, 0, "root")
	first := putBlob(t, s, 1, "first")
	undone := undoTxn(t, s, putBlob(t, s, 1, "second"))
	wantBlob(t, s, 1, undone, "first")

	taken := take(t, s, 2, "taken")
	upload := filepath.Join(dir, "tmp", "upload")
	write(t, upload, []byte("moved"))
	last := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		r, err := taken.Open(t.Context())
		if err != nil {
			return err
		}
		return errors.Join(
			storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), r), r.Close(),
			mover(t, txn).MoveBlob(t.Context(), 3, 0, []byte(blobRecord), upload))
	})
	taken.Release()
	wantBlob(t, s, 2, last, "taken")
	wantBlob(t, s, 3, last, "moved")

	stamp, err := s.BlobStamp(t.Context(), 3, last)
	if err != nil {
		t.Fatal(err)
	}
	repair, err := s.StageBlob(t.Context(), 3, last, blobSum(t, "repaired"), strings.NewReader("repaired"))
	if err != nil {
		t.Fatal(err)
	}
	if kept, err := repair.Place(t.Context(), stamp); err != nil || string(read(t, kept)) != "moved" {
		t.Fatalf("Place = %q, %v", kept, err)
	}
	if err := s.TruncateAfter(t.Context(), last, putBlob(t, s, 4, "cut off")); err != nil {
		t.Fatal(err)
	}

	// A crash left one temporary file; another one belongs to an open transaction.
	write(t, filepath.Join(dir, filepath.Dir(bushyPath(1, first)), "raidstorage-1234.tmp"), nil)
	next := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		err := storage.StoreBlob(t.Context(), txn, 5, 0, []byte(blobRecord), strings.NewReader("staged"))
		pack(t, s, last, false)
		return err
	})
	wantBlob(t, s, 1, undone, "first")
	wantBlob(t, s, 3, last, "repaired")
	wantBlob(t, s, 5, next, "staged")
	if files := filesIn(t, other); len(files) != 4 {
		t.Errorf("after the pack there are %q, want 4 blobs", files)
	}
}

func TestTheTemporaryBlobDirectoryIsRecreated(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	temp := filepath.Join(dir, "tmp")
	putBlob(t, s, 1, "one")
	remove(t, temp)
	last := putBlob(t, s, 1, "two")
	wantBlob(t, s, 1, last, "two")
	remove(t, temp)
	take(t, s, 2, "taken").Release()
	remove(t, temp)
	pack(t, s, last, false)

	// An unmounted disk looks alike, and nothing may be written beneath its mount point.
	rename(t, dir, dir+".away")
	mkdir(t, dir)
	err := storage.StoreBlob(t.Context(), begin(t, s, storage.Meta{}), 3, 0, []byte(blobRecord), strings.NewReader("three"))
	if err == nil {
		t.Error("a blob was stored beneath the mount point")
	}
	remove(t, dir)
	rename(t, dir+".away", dir)
	if err := s.Close(); err != nil {
		t.Errorf("Close: %v", err)
	}
}
