package osfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"
)

// ReadUncached returns the first size bytes of the file at path, at most 4096. It bypasses the page
// cache if the file system allows it, because the cache survives the loss of the disk.
func ReadUncached(path string, size int) ([]byte, error) {
	const block = 4096 // alignment of direct reads
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
	if errors.Is(err, syscall.EINVAL) {
		return readPrefix(path, size)
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	b, err := syscall.Mmap(-1, 0, block, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	defer func() { _ = syscall.Munmap(b) }() // anonymous memory
	n, err := f.ReadAt(b, 0)
	if errors.Is(err, syscall.EINVAL) {
		return readPrefix(path, size)
	}
	if n < size {
		return nil, ShortRead(err)
	}
	return append([]byte(nil), b[:size]...), nil
}

// OnReadOnlyDisk reports whether the file system of the file at path refuses writes, as it does
// after an I/O error.
func OnReadOnlyDisk(path string) bool { return refusesWrites(path, os.OpenFile) }

func refusesWrites(path string, open func(string, int, os.FileMode) (*os.File, error)) bool {
	const readOnly = 1 // ST_RDONLY
	var st syscall.Statfs_t
	if syscall.Statfs(path, &st) == nil && st.Flags&readOnly != 0 {
		return true
	}
	// Since Linux 6.12, ext4 stops writing after an error without setting that flag. Opening for
	// writing detects it, changes nothing, and does not block on a frozen file system.
	f, err := open(path, os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err == nil {
		_ = f.Close() // nothing was written
	}
	return errors.Is(err, syscall.EROFS)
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
