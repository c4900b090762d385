package osfile

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

// After an error, ext4 in Linux 6.12 and later refuses writes while statfs reports it as writable.
func TestAReadOnlyFileSystemIsDetectedWithoutItsFlag(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.WriteFile(path, []byte("data"), 0o600); err != nil {
		t.Fatal(err)
	}
	refused := OnReadOnlyDisk(path)
	if data, err := os.ReadFile(path); refused || err != nil || string(data) != "data" {
		t.Error("a writable file is reported as read-only, or was changed")
	}
	for errno, want := range map[syscall.Errno]bool{syscall.EROFS: true, syscall.EACCES: false, syscall.EMFILE: false} {
		got := refusesWrites(path, func(name string, flag int, mode os.FileMode) (*os.File, error) {
			if flag&syscall.O_ACCMODE == os.O_RDONLY {
				return os.OpenFile(name, flag, mode)
			}
			return nil, &fs.PathError{Op: "open", Path: name, Err: errno}
		})
		if got != want {
			t.Errorf("with %v: read-only is %v", errno, got)
		}
	}
}
