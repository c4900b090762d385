package archive_test

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/storage"
)

// exhausted has no file descriptors left to open a blob again.
type exhausted struct {
	storage.Storage
	refused atomic.Int64
}

func (e *exhausted) OpenBlob(context.Context, storage.OID, storage.TID) (io.ReadCloser, error) {
	e.refused.Add(1)
	return nil, &fs.PathError{Op: "open", Path: "blob", Err: syscall.EMFILE}
}

func TestLackOfDescriptorsIsNoDifferenceOfBlobs(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "a", "blob")
		source := &exhausted{Storage: s.db}
		ar, _ := s.start(archive.Source{Storage: source, ID: "site"})
		pass(10 * time.Minute)
		if source.refused.Load() == 0 {
			s.Fatal("the blob was not compared")
		}
		for _, alert := range ar.Status().Alerts {
			if alert.Kind == archive.AlertBlobsDiffer {
				s.Errorf("got %+v", alert)
			}
		}
	})
}

func TestObjectOnAnUnmountedDiskIsNotMissing(t *testing.T) {
	t.Parallel()
	root, disk := t.TempDir(), filepath.Join(t.TempDir(), "disk")
	if err := os.Symlink(disk, filepath.Join(root, "blobs")); err != nil {
		t.Fatal(err)
	}
	if _, err := archive.Dir(root).Get(t.Context(), "blobs/00/object"); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("without the disk: got %v, want a failure of the store", err)
	}
	if err := os.Mkdir(disk, 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := archive.Dir(root).Get(t.Context(), "blobs/00/object"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("with the disk: got %v, want a missing object", err)
	}
}
