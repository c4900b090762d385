package filestorage

import (
	"errors"
	"os"
	"syscall"
)

// readPastCache returns the first bytes of the file at path, from the disk if the file system
// can do so: the cache has them even if the disk is gone.
func readPastCache(path string) ([]byte, error) {
	const block = 4096 // what direct reads must be aligned to
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_DIRECT, 0)
	if errors.Is(err, syscall.EINVAL) {
		return readFirst(path)
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it was only read
	b, err := syscall.Mmap(-1, 0, block, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	defer func() { _ = syscall.Munmap(b) }() // memory only
	n, err := f.ReadAt(b, 0)
	if errors.Is(err, syscall.EINVAL) {
		return readFirst(path)
	}
	if n < magicLen {
		return nil, shortRead(err)
	}
	return append([]byte(nil), b[:magicLen]...), nil
}

// onReadOnlyDisk reports whether the file system of the file at path refuses writes, as it does
// after an I/O error.
func onReadOnlyDisk(path string) bool { return refusesWrites(path, os.OpenFile) }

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
