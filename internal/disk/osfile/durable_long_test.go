//go:build long && linux

package osfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// Otherwise a power cut would empty the decision of a restore, or bring back an earlier one.
func TestReplacedFileIsDurableBeforeItsName(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		path := filepath.Join(dir, "state")
		err := os.WriteFile(path, []byte("old"), 0o600)
		disk.Watch(dir)
		if err := errors.Join(err, Replace(path, []byte("new"))); err != nil {
			t.Fatal(err)
		}
		disk.WantOrder("write state.new", "create state")
		disk.WantDurable()
	})
}

func TestSyncOfAFileSystemCoversItsOtherFiles(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir, err := os.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		defer dir.Close()
		disk.Watch(dir.Name())
		if err := errors.Join(os.WriteFile(filepath.Join(dir.Name(), "blob"), []byte("contents"), 0o600), SyncFS(dir)); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable()
	})
}
