//go:build long && linux

package blobstore

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// openFiles returns the files of a closed storage in dir that has one blob.
func openFiles(t *testing.T, dir string) *Files {
	s := openStore(t, dir)
	commit(t, s, Name{1, 1}, "one")
	closeStore(t, s)
	f, err := OpenFiles(t.Context(), filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs"), false)
	testutil.Must(t, err)
	t.Cleanup(func() { testutil.Must(t, f.Close()) })
	return f
}

// A restore replaces the live data once the blobs that it has added are flushed.
func TestBlobAddedToAClosedStorageIsDurableAfterFlush(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		f := openFiles(t, dir)
		disk.Watch(dir)
		_, _, err := f.Add(t.Context(), 0x102, 2, strings.NewReader("two"))
		testutil.Must(t, err)
		testutil.Must(t, f.Flush())
		disk.WantOrder("write blobs/tmp/restore-*", "create *.blob")
		disk.WantDurable()
	})
}

// Otherwise a power cut would leave damage that looks like an intact blob.
func TestDamagedBlobIsAddedOnlyAfterItsSumsAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		f := openFiles(t, dir)
		f.Own()
		var right sums
		right.add([]byte("two"))
		damage := &heal.DamagedBlobError{OID: 2, TID: 2, Sums: inheritance{Size: right.size, CRCs: right.crcs}.String()}
		disk.Watch(dir)
		_, _, err := f.Add(t.Context(), 2, 2, io.MultiReader(strings.NewReader("tXo"), iotest.ErrReader(damage)))
		testutil.Must(t, err)
		testutil.Must(t, f.Flush())
		disk.WantOrder("write Data.fs.blobsums", "create *.blob")
	})
}

func TestCopiedSumsAreDurableBeforeTheirName(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		s := openStore(t, dir)
		commit(t, s, Name{1, 1}, "one")
		for name, copyTo := range map[string]func(string) error{"Data.fs.tr0": s.CopySums, "Data.fs.old": s.SaveOldSums} {
			disk.Watch(dir)
			testutil.Must(t, copyTo(filepath.Join(dir, name)))
			disk.WantOrder("write "+name+".blobsums*", "create "+name+".blobsums")
		}
	})
}

func TestDirectoryCreatedWithTheUmaskIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		disk.Watch(dir)
		testutil.Must(t, CreateWithUmask(filepath.Join(dir, "var", "blobs"), true))
		disk.WantDurable()
	})
}

// Otherwise a power cut would bring back sums that describe the blobs of another log.
func TestDistrustOfSumsIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		s := openStore(t, dir)
		commit(t, s, Name{1, 1}, "one")
		closeStore(t, s)
		testutil.Must(t, os.WriteFile(filepath.Join(dir, "blobs", blobdir.ReleasedSums), nil, 0o600))
		disk.Watch(dir)
		testutil.Must(t, Distrust(t.Context(), filepath.Join(dir, "Data.fs"), filepath.Join(dir, "blobs"), true))
		disk.WantOrder("write Data.fs.blobsums")
		disk.WantDurable()
	})
}
