//go:build long && linux

package config

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// Without its marker, a later start would create the backend's directory on an unmounted disk.
func TestCreatedDirectoriesAndTheirMarkerAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		m := &Mirror{StateDir: filepath.Join(dir, "var", "state")}
		backend := Storage{Name: "a", Kind: &FileStorage{Path: filepath.Join(dir, "disk", "a", "Data.fs"), CreateDir: true}}
		disk.Watch(dir)
		if err := errors.Join(m.makeStateDir(), m.createBackendDir(backend)); err != nil {
			t.Fatal(err)
		}
		disk.WantOrder("create disk/a", "create var/state/a.created")
		disk.WantDurable()
	})
}
