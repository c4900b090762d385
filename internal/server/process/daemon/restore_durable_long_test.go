//go:build long && linux

package daemon

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// After a power cut, a refused copy of a server would otherwise get the archive at the owner's next outage.
func TestRefusalOfARestoreIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		r := &restorer{inventory: &inventory{local: &config.Mirror{StateDir: filepath.Join(dir, "var", "state")}}}
		disk.Watch(dir)
		if err := r.rememberRefusal(archive.ErrForeign); !errors.Is(err, archive.ErrForeign) {
			t.Fatal(err)
		}
		disk.WantDurable()
	})
}

func TestDirectoriesThatARestoreCreatesAreDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		cfg := &config.Config{Path: filepath.Join(dir, "zeo.conf")}
		disk.Watch(dir)
		testutil.Must(t, BecomeServer(cfg, []string{filepath.Join(dir, "var", "first")}))
		disk.WantDurable()
	})
}
