//go:build darwin || freebsd || linux

package osfile

import (
	"math"
	"os"
	"syscall"
)

// Map maps size bytes of f for reading. The mapping may extend beyond the end of the file. These
// platforms have a unified page cache, so it always reflects later writes.
func Map(f *os.File, size int64) ([]byte, error) {
	if size > math.MaxInt {
		return nil, syscall.ENOMEM // a 32-bit system
	}
	return syscall.Mmap(int(f.Fd()), 0, int(size), syscall.PROT_READ, syscall.MAP_SHARED)
}

// Unmap releases a mapping that Map returned.
func Unmap(b []byte) error { return os.NewSyscallError("munmap", syscall.Munmap(b)) }
