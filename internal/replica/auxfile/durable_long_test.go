//go:build long && linux

package auxfile

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/fsynctest"
)

// The disk replaces a bad sector only when the write reaches it.
func TestRewrittenFileIsDurable(t *testing.T) {
	fsynctest.Run(t, func(disk *fsynctest.Disk) {
		for _, rewrite := range []func(path string) error{WriteBack, func(path string) error { return Overwrite(path, "bushy") }} {
			path := filepath.Join(t.TempDir(), ".layout")
			err := errors.Join(os.WriteFile(path, []byte("bushy"), 0o600), os.Chtimes(path, time.Time{}, time.Unix(1, 0)))
			disk.Watch(filepath.Dir(path))
			if err := errors.Join(err, rewrite(path)); err != nil {
				t.Fatal(err)
			}
			disk.WantDurable()
		}
	})
}
