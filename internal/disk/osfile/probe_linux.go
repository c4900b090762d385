package osfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// OnReadOnlyDisk reports whether the file system of the file at path refuses writes, as it does
// after an I/O error.
func OnReadOnlyDisk(path string) bool { return refusesWrites(path, OpenRegular) }

func refusesWrites(path string, open func(string, int, os.FileMode) (*os.File, error)) bool {
	// Since Linux 6.12, ext4 stops writing after an error without setting ST_RDONLY. Opening for
	// writing detects it, changes nothing, and does not block on a frozen file system.
	f, err := open(path, os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err == nil {
		_ = f.Close() // nothing was written
		return false
	}
	const readOnly = 1      // ST_RDONLY
	var st syscall.Statfs_t // another error, such as a lack of permission, may hide EROFS
	return errors.Is(err, syscall.EROFS) || syscall.Statfs(path, &st) == nil && st.Flags&readOnly != 0
}

// Identity returns a string with the file's device, inode and change time, for detecting that a
// file was replaced or modified.
func Identity(info fs.FileInfo) string {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return ""
	}
	return fmt.Sprintf(", file %d:%d, %d.%09d", st.Dev, st.Ino, st.Ctim.Sec, st.Ctim.Nsec)
}
