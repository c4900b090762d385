//go:build long && linux

package rescue

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The copy may be the last replica once the server has closed the deleted file.
func TestSavedFileAndItsNoteAreDurableBeforeItsName(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		testutil.Must(t, os.WriteFile(path, make([]byte, 1000), 0o600))
		file, err := os.Open(path)
		testutil.Must(t, err, os.Remove(path))
		disk.Watch(filepath.Dir(path))
		var g Group
		f := g.NewFile()
		f.space = func(string) (int64, int64, error) { return 1 << 30, 1 << 30, nil }
		f.Offer(Source{Path: path, Log: slog.New(slog.DiscardHandler), Deleted: func() (*os.File, func()) { return file, func() {} }}, "")
		f.Save()
		testutil.Must(t, g.Wait(), file.Close())
		disk.WantOrder("write Data.fs.tr0.part", "write Data.fs.tr0.note.new", "create Data.fs.tr0.note", "create Data.fs.tr0")
		disk.WantDurable()
	})
}
