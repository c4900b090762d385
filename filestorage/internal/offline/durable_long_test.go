//go:build long && linux

package offline_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// The operator may delete the original as soon as the tool has ended.
func TestRecoveredFileAndItsBlobsAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		from, to, blobs := filepath.Join(t.TempDir(), "Data.fs"), t.TempDir(), t.TempDir()
		opts := filestorage.InspectOptions{BlobDir: from + ".blobs", FreshBlobDir: filepath.Join(blobs, "blobs")}
		filefixture.Lawn(t, opts.BlobDir)
		s := filefixture.Open(t, from, filestorage.Options{BlobDir: opts.BlobDir})
		filefixture.PutBlob(t, s, 1, "contents")
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		disk.Watch(filepath.Dir(to)) // it also contains the other two
		if _, err := filestorage.Recover(t.Context(), from, filepath.Join(to, "Fresh.fs"), opts); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable("*.lock")

		disk.Watch(to)
		without := filefixture.Place(t, "tree.fs", "")
		if _, err := filestorage.Recover(t.Context(), without, filepath.Join(to, "Plain.fs"), filestorage.InspectOptions{}); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable("*.lock")
	})
}

func TestFileWithNewChecksumsIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		from, to := filefixture.Place(t, "tree.fs", ""), t.TempDir()
		disk.Watch(to)
		if _, err := filestorage.Rechecksum(t.Context(), from, filepath.Join(to, "Fresh.fs"), filestorage.InspectOptions{}); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable()
	})
}
