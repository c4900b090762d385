package osfile

import (
	"fmt"
	"math"
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// SyncFS makes everything on the file system of dir durable. It fails if any write there has failed
// since dir was opened, provided that [CanSyncFS] allows it.
func SyncFS(dir *os.File) error {
	if err := unix.Syncfs(int(dir.Fd())); err != nil {
		return os.NewSyscallError("syncfs", err)
	}
	// Before Linux 5.17, syncfs ignores a failed journal. Without a journal, ext4 writes its metadata
	// after it has flushed the disk's cache.
	return dir.Sync()
}

// CanSyncFS reports whether [SyncFS] can replace the fsyncs of the files below dir. unwritten is the
// most that it would have to wait for: the kernel counts those bytes only for the whole machine.
//
// Linux reports failed writes to syncfs since 5.8. FUSE, network file systems and ZFS may not pass it
// on, or not report its errors.
func CanSyncFS(dir *os.File) (unwritten int64, ok bool) {
	switch fileSystemOf(dir) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC:
	default:
		return 0, false
	}
	var name unix.Utsname
	if unix.Uname(&name) != nil || !syncFSReportsErrors(unix.ByteSliceToString(name.Release[:])) {
		return 0, false
	}
	meminfo, _ := os.ReadFile("/proc/meminfo") // without it, the amount is unlimited
	return unwrittenBytes(string(meminfo)), true
}

func syncFSReportsErrors(release string) bool {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	return err == nil && (major > 5 || major == 5 && minor >= 8)
}

func unwrittenBytes(meminfo string) (bytes int64) {
	for _, key := range []string{"\nDirty:", "\nWriteback:"} {
		var kB int64
		_, value, _ := strings.Cut(meminfo, key)
		if _, err := fmt.Sscanf(value, "%d kB", &kB); err != nil {
			return math.MaxInt64
		}
		bytes += kB << 10
	}
	return bytes
}
