//go:build darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd

package serverid

import (
	"io/fs"
	"os"
	"syscall"
)

func inodeOf(info fs.FileInfo) (device, inode uint64) {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0
	}
	return uint64(st.Dev), uint64(st.Ino)
}

// isUnlocked reports whether path is shown to be a file that no process has locked.
func isUnlocked(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) == nil
}
