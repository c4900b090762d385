package osfile

import (
	"errors"
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Preallocates reports whether writes to space that [Allocate] has allocated in f need no further
// space. Copy-on-write and network file systems may accept the call without guaranteeing that.
func Preallocates(f *os.File) bool {
	kind := fileSystemOf(f)
	return kind == unix.EXT4_SUPER_MAGIC || kind == unix.XFS_SUPER_MAGIC || kind == unix.TMPFS_MAGIC
}

// CopiesOnWrite reports whether overwriting f may need new space, and its file system can allocate
// space in advance: btrfs, and XFS after a reflink copy.
func CopiesOnWrite(f *os.File) bool {
	kind := fileSystemOf(f)
	return kind == unix.XFS_SUPER_MAGIC || kind == unix.BTRFS_SUPER_MAGIC
}

// Reflink makes the empty file dst a copy of src that shares its blocks until either is written.
func Reflink(dst, src *os.File) error { return unix.IoctlFileClone(int(dst.Fd()), int(src.Fd())) }

// fileSystemOf returns the magic number of the file system of f, or 0.
func fileSystemOf(f *os.File) uint32 {
	var st unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &st) != nil {
		return 0
	}
	return uint32(st.Type)
}

// CreateUnnamed creates a file in dir that has no name, and disappears when it is closed.
func CreateUnnamed(dir string) (*os.File, error) {
	return os.OpenFile(dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
}

// Deallocate empties f, and makes its space available to other files before it returns.
func Deallocate(f *os.File) error {
	if err := f.Truncate(0); err != nil || fileSystemOf(f) != unix.BTRFS_SUPER_MAGIC {
		return err
	}
	return unix.Syncfs(int(f.Fd())) // btrfs reuses space only after its next transaction
}

// Unshare gives f its own copy of the block at offset off, if it shares that block with another
// file. [Allocate] takes a shared block for allocated, although writing to it needs a new one.
func Unshare(f *os.File, off int64) error {
	if !mayBeShared(f, off) { // unsharing waits for the disk, even if there is nothing to do
		return nil
	}
	return fallocate(f, unix.FALLOC_FL_UNSHARE_RANGE, off, off+1)
}

// mayBeShared reports whether the byte of f at offset off is in a shared extent, or that is unknown.
func mayBeShared(f *os.File, off int64) bool {
	const ioctlFiemap, extentShared = 0xc020660b, 0x2000
	m := struct { // struct fiemap with one extent
		start, length uint64
		_, mapped     uint32
		count, _      uint32
		_             [5]uint64
		flags         uint32
		_             [3]uint32
	}{start: uint64(off), length: 1, count: 1}
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), ioctlFiemap, uintptr(unsafe.Pointer(&m)))
	return errno != 0 || m.mapped > 0 && m.flags&extentShared != 0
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
	if err != nil {
		return &fs.PathError{Op: "fallocate", Path: f.Name(), Err: err}
	}
	return fallocate(f, 0, from, to)
}

// fallocate applies mode to a range of f, without changing its size.
func fallocate(f *os.File, mode uint32, from, to int64) error {
	for {
		switch err := unix.Fallocate(int(f.Fd()), mode|unix.FALLOC_FL_KEEP_SIZE, from, to-from); {
		case err == nil:
			return nil
		case !errors.Is(err, unix.EINTR):
			return &fs.PathError{Op: "fallocate", Path: f.Name(), Err: err}
		}
	}
}

// FreePrefix discards the first n bytes of f and frees their space. The rest keeps its position.
func FreePrefix(f *os.File, n int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, n)
}

// OpenElsewhere reports whether any process has opened the file of f a second time. Linux grants a write lease
// only if none has, whatever its user or container. The caller must own the file, or be root.
func OpenElsewhere(f *os.File) (bool, error) {
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if errors.Is(err, unix.EAGAIN) {
		return true, nil
	}
	if err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	}
	return false, os.NewSyscallError("lease", err)
}
