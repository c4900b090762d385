package filestorage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// After an error, ext4 in Linux 6.12 and later refuses writes while statfs reports it as writable.
func TestAReadOnlyFileSystemIsDetectedWithoutItsFlag(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, []byte("data"))
	if filestorage.RefusesWrites(path, os.OpenFile) || string(read(t, path)) != "data" {
		t.Error("a writable file is reported as read-only, or was changed")
	}
	for errno, want := range map[syscall.Errno]bool{syscall.EROFS: true, syscall.EACCES: false, syscall.EMFILE: false} {
		got := filestorage.RefusesWrites(path, func(name string, flag int, mode os.FileMode) (*os.File, error) {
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

func TestRoomReportsInodes(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	room, err := openFor(t, filepath.Join(dir, "Data.fs"), filestorage.Options{}).Room(t.Context(), false)
	if limited := st.Files > 0; err != nil || limited != (room.Inodes > 0) || limited != (room.InodePath != "") || room.FreeInodes > room.Inodes {
		t.Errorf("%+v, %v; the file system has %d inodes", room, err, st.Files)
	}
}

func TestNoSpaceErrorsNameExhaustedInodes(t *testing.T) {
	t.Parallel()
	full := &fs.PathError{Op: "open", Path: "/blobs/tmp/x", Err: syscall.ENOSPC}
	for free, want := range map[int64]bool{0: true, 500: false} {
		if err := filestorage.ExplainNoSpace(full, free); !errors.Is(err, syscall.ENOSPC) || strings.Contains(err.Error(), "inodes") != want {
			t.Errorf("with %d free inodes: %v", free, err)
		}
	}
}
