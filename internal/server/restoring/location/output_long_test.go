//go:build long && linux

package location

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

func TestOutputIsDurableBeforeItsName(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		disk.Watch(dir)
		err := WriteOutput(filepath.Join(dir, "out"), func(f *os.File) error {
			_, err := f.WriteString("contents")
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		disk.WantOrder("write *.partial", "create out")
		disk.WantDurable("remove *.partial")
	})
}
