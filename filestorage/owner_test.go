package filestorage_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// A server or pack that ran as root must leave no file that keeps the database's owner from writing
// and packing it with runzeo. The test is trivial unless it runs as root.
func TestFilesCreatedByRootBelongToTheDatabaseOwner(t *testing.T) {
	t.Parallel()
	owner := os.Geteuid()
	if owner == 0 {
		owner = 65534
	}
	dir := t.TempDir()
	path, blobs := filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs")
	if err := openFor(t, path, filestorage.Options{BlobDir: blobs}).Close(); err != nil {
		t.Fatal(err)
	}
	each := func(do func(path string) error) {
		t.Helper()
		err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			return do(path)
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	each(func(path string) error { return os.Lchown(path, owner, -1) })
	s := openFor(t, path, filestorage.Options{BlobDir: blobs})
	last := rewriteBlobs(t, s)
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	if n := countBlobs(t, blobs+".old"); n != 6 {
		t.Errorf("%d blobs are kept, want 6", n)
	}
	blob, err := s.BlobPath(t.Context(), 3, last)
	if err == nil {
		err = filestorage.CopyBlob(s, blob, filepath.Join(filepath.Dir(blob), "copy"))
	}
	if err == nil {
		err = s.TruncateAfter(t.Context(), last, putBlob(t, s, 1, "cut off, and kept"))
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	each(func(path string) error {
		info, err := os.Lstat(path)
		if err == nil && int(info.Sys().(*syscall.Stat_t).Uid) != owner {
			t.Errorf("%s belongs to user %d", path, info.Sys().(*syscall.Stat_t).Uid)
		}
		return err
	})
}
