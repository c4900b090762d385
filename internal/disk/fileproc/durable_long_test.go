//go:build long && linux

package fileproc_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestNewArchiveIsDurableWithAndWithoutTheProcess(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		for _, open := range []func(string) archive.Store{archive.Dir, func(dir string) archive.Store { return newStore(newProcess(t), dir) }} {
			parent := t.TempDir()
			disk.Watch(parent)
			_, err := archive.Init(t.Context(), open(filepath.Join(parent, "archive")), archive.Options{})
			testutil.Must(t, err)
			disk.WantDurable()
		}
	})
}
