//go:build long && linux

package filestorage_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

func TestNewDataFileIsDurableInTheDirectoryThatALinkLeadsTo(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir, link := t.TempDir(), filepath.Join(t.TempDir(), "Data.fs")
		disk.Watch(dir)
		filefixture.Write(t, filepath.Join(dir, "Data.fs"), nil)
		if err := os.Symlink(filepath.Join(dir, "Data.fs"), link); err != nil {
			t.Fatal(err)
		}
		filefixture.Open(t, link, filestorage.Options{})
		disk.WantDurable("*.lock")
	})
}

func TestTornTailIsDurablyKeptBeforeItIsTruncated(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		whole := filefixture.Golden(t, "tree.fs")
		filefixture.Write(t, path, append(whole, "torn"...))
		disk.Watch(filepath.Dir(path))
		filefixture.Open(t, path, filestorage.Options{})
		disk.WantOrder("write Data.fs.torn0", "write Data.fs")
		disk.WantOrder("create Data.fs.torn0", "write Data.fs")
	})
}
