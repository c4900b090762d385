package fileproc

import "golang.org/x/sys/unix"

// enlargePipes lets a large read or write pass without several switches between the processes.
func enlargePipes() {
	for _, fd := range []int{unix.Stdin, unix.Stdout} {
		_, _ = unix.FcntlInt(uintptr(fd), unix.F_SETPIPE_SZ, 2*maxRead) // a small pipe is only slower
	}
}
