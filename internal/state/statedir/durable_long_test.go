//go:build long && linux

package statedir

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestRecordInANewDirectorySurvivesAPowerCut(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		parent := t.TempDir()
		disk.Watch(parent)
		d, err := Open(filepath.Join(parent, "var", "state"))
		testutil.Must(t, err)
		defer d.Close()
		testutil.Must(t, d.Store(t.Context(), statekinds.RecordFile, 1))
		disk.WantOrder("write var/state/membership.json.new", "create var/state/membership.json")
		disk.WantDurable("write var/state/lock")
	})
}
