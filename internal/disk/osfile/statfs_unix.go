//go:build darwin || freebsd || linux

package osfile

import "syscall"

// DiskSpace returns the bytes available to unprivileged users on the file system of path, and its
// total size.
func DiskSpace(path string) (free, disk int64, err error) {
	var st syscall.Statfs_t
	if err := syscall.Statfs(path, &st); err != nil {
		return 0, 0, err
	}
	// On BSD, Bavail is negative when only root's reserve is left.
	return max(0, int64(st.Bavail)) * blockSize(&st), int64(st.Blocks) * blockSize(&st), nil
}

// DiskInodes returns the free and total inodes of the file system of path. The total is 0 if it
// is unknown or unlimited, as on btrfs.
func DiskInodes(path string) (free, total int64) {
	var st syscall.Statfs_t
	if syscall.Statfs(path, &st) != nil || int64(st.Files) < 0 || int64(st.Ffree) < 0 {
		return 0, 0
	}
	return int64(st.Ffree), int64(st.Files)
}
