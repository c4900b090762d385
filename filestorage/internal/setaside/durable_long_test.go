//go:build long && linux

package setaside_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// A repair overwrites the original as soon as these calls return.
func TestKeptDataIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		dir := t.TempDir()
		s := setaside.New(filepath.Join(dir, "Data.fs"), "", true)
		for range 2 { // the second call appends
			disk.Watch(dir)
			if _, err := s.KeepBlocks([]setaside.Block{{Data: []byte("rotten")}}); err != nil {
				t.Fatal(err)
			}
			disk.WantDurable()
		}

		journal := filepath.Join(dir, "journal")
		written := os.WriteFile(journal, []byte("rotten"), 0o600)
		disk.Watch(dir)
		_, err := s.KeepFile(journal)
		if err := errors.Join(written, err); err != nil {
			t.Fatal(err)
		}
		disk.WantDurable()
	})
}
