package filestorage_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// An installer's chown -R hits the blob directories of all backends, and only uploads may fail then. An empty mount
// point is often unreadable too, and must not pass for the directory.
func TestForbiddenBlobDirectoryStopsOnlyBlobs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	blobs := filepath.Join(dir, "blobs")
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: blobs})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	first := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("record"), strings.NewReader("contents"))
	})
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o755), os.Chmod(s.Name(), 0o644), os.Chmod(blobs, 0)); err != nil {
		t.Fatal(err)
	}
	defer os.Chmod(blobs, 0o700)
	err = asUserOf(os.Getegid(), func() error {
		txn, err := s.Begin(t.Context(), storage.Meta{TID: first + 1}) // a mirror chooses the tid
		if err != nil {
			return err
		}
		stored := txn.Store(t.Context(), 2, 0, []byte(storagetest.Pickled("page")))
		_, voted := txn.Vote(t.Context())
		_, finished := txn.Finish(t.Context())
		return errors.Join(stored, voted, finished, s.Check(t.Context()))
	})
	if err != nil {
		t.Errorf("a commit without blobs, and a health check: %v", err)
	}

	if err := errors.Join(os.Chmod(blobs, 0o700), os.Rename(blobs, blobs+".away"), os.Mkdir(blobs, 0)); err != nil {
		t.Fatal(err)
	}
	if asUserOf(os.Getegid(), func() error { return s.Check(t.Context()) }) == nil {
		t.Error("the health check accepts another directory that it cannot read")
	}
}
