//go:build long && linux

package main

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

func TestFilesAndDirectoriesOfInitAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		disk.Watch(dir)
		runExpecting(t, exitClean, "", "init", "-config", filepath.Join(dir, "etc", "zeo.conf"), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0",
			filepath.Join(dir, "one", "db"), filepath.Join(dir, "two", "db"))
		disk.WantDurable()
	})
}

// Nothing can be restored without the key.
func TestKeyIsDurableBeforeItsArchiveExists(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		keys, backups := t.TempDir(), t.TempDir()
		disk.Watch(filepath.Dir(keys)) // it contains both
		runExpecting(t, exitClean, "", "backup", "init", "-key-file", filepath.Join(keys, "key"), filepath.Join(backups, "archive"))
		disk.WantOrder("write */key", "create */archive")
		disk.WantOrder("create */key", "create */archive")
		disk.WantDurable()
	})
}
