package tempdir

import (
	"os"
	"syscall"
)

// space returns the free bytes and the size of a file's disk. A disk that does not report them
// counts as having ample space.
func space(f *os.File) (free, size uint64) {
	var disk syscall.Statfs_t
	if err := syscall.Fstatfs(int(f.Fd()), &disk); err != nil {
		return ampleFree, ampleFree
	}
	block := disk.Frsize // may differ from the transfer size
	if block <= 0 {
		block = disk.Bsize
	}
	return disk.Bavail * uint64(block), disk.Blocks * uint64(block)
}
