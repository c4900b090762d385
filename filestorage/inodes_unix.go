//go:build darwin || freebsd || linux

package filestorage

import "syscall"

// diskInodes returns the free and total inodes of the file system of path. The total is 0 if it
// is unknown or unlimited, as on btrfs.
func diskInodes(path string) (free, total int64) {
	var st syscall.Statfs_t
	if syscall.Statfs(path, &st) != nil || int64(st.Files) < 0 || int64(st.Ffree) < 0 {
		return 0, 0
	}
	return int64(st.Ffree), int64(st.Files)
}
