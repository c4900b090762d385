package osfile

import (
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Resident reports whether n bytes at off of a mapping can be read without waiting for the disk.
// If not, it makes the kernel read them in the background. The range must be within the mapping.
func Resident(mapping []byte, off, n int64) bool {
	size := int64(os.Getpagesize())
	b := mapping[off-off%size : off+n]
	var states [64]byte
	for rest := b; len(rest) > 0; {
		part := min(int64(len(rest)), int64(len(states))*size)
		_, _, errno := unix.RawSyscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&rest[0])), uintptr(part), uintptr(unsafe.Pointer(&states)))
		if errno != 0 {
			return true // unknown
		}
		for _, state := range states[:(part+size-1)/size] {
			if state&1 == 0 {
				_ = unix.Madvise(b, unix.MADV_WILLNEED) // only a hint
				return false
			}
		}
		rest = rest[part:]
	}
	return true
}
