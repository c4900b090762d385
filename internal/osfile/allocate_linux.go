package osfile

import (
	"errors"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// Preallocates reports whether writes to space that [Allocate] has allocated in f need no further
// space. Copy-on-write and network file systems may accept the call without guaranteeing that.
func Preallocates(f *os.File) bool {
	var st unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &st) != nil {
		return false
	}
	return st.Type == unix.EXT4_SUPER_MAGIC || st.Type == unix.XFS_SUPER_MAGIC || st.Type == unix.TMPFS_MAGIC
}

// Allocate allocates the bytes of f between from and to, without changing its size or contents. It
// fails if they could not be written now, even if they are already allocated. Truncating f frees
// them. The error matches [errors.ErrUnsupported] if the file cannot be preallocated.
func Allocate(f *os.File, from, to int64) error {
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_FSIZE, &limit)
	if err == nil && uint64(to) > limit.Cur { // fallocate ignores the limit if the size is kept
		err = unix.EFBIG
	}
	for again := err == nil; again; again = errors.Is(err, unix.EINTR) {
		err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, from, to-from)
	}
	if err != nil {
		return &fs.PathError{Op: "fallocate", Path: f.Name(), Err: err}
	}
	return nil
}
