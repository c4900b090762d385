package osfile

import (
	"io/fs"
	"os"
	"syscall"
)

// OpenRegular is os.OpenFile for a regular file. It saves the four system calls with which that tries to
// make a file pollable, which are a good part of the cost of a small blob.
func OpenRegular(path string, flags int, perm fs.FileMode) (*os.File, error) {
	for {
		fd, err := syscall.Open(path, flags|syscall.O_CLOEXEC, uint32(perm.Perm()))
		if err == nil {
			return os.NewFile(uintptr(fd), path), nil
		}
		if err != syscall.EINTR {
			return nil, &fs.PathError{Op: "open", Path: path, Err: err}
		}
	}
}
