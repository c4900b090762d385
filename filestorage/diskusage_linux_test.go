package filestorage_test

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

func TestDiskUsageReportsInodes(t *testing.T) {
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
