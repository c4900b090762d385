//go:build long && linux

package running

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// Without its marker, a later start would create the backend's directory on an unmounted disk.
func TestCreatedDirectoriesAndTheirMarkerAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		m := &config.Mirror{StateDir: filepath.Join(dir, "var", "state")}
		backend := config.Storage{Name: "a", Kind: &config.FileStorage{Path: filepath.Join(dir, "disk", "a", "Data.fs"), CreateDir: true}}
		disk.Watch(dir)
		if err := errors.Join(makeStateDir(m), createBackendDir(m, backend)); err != nil {
			t.Fatal(err)
		}
		disk.WantOrder("create disk/a", "create var/state/a.created")
		disk.WantDurable()
	})
}
