package osfile

import (
	"os"
	"strconv"
	"syscall"
)

// errUnclean is how a file system reports damaged metadata.
const errUnclean = syscall.EUCLEAN

// reopen opens f again for reading, optionally with O_DIRECT, or returns nil.
func reopen(f *os.File, bypass bool) *os.File {
	flags := os.O_RDONLY
	if bypass {
		flags |= syscall.O_DIRECT
	}
	info, err := f.Stat()
	conn, connErr := f.SyscallConn()
	var number uintptr // f.Fd would race with a Close
	if err != nil || connErr != nil || !info.Mode().IsRegular() || conn.Control(func(fd uintptr) { number = fd }) != nil {
		return nil
	}
	// The first name outlasts a renaming, and the second needs no /proc.
	for _, path := range []string{"/proc/self/fd/" + strconv.Itoa(int(number)), f.Name()} {
		direct, err := OpenRegular(path, flags, 0)
		if err != nil {
			continue
		}
		if other, err := direct.Stat(); err == nil && os.SameFile(info, other) {
			return direct
		}
		_ = direct.Close() // it was not used
	}
	return nil
}

// openDirect opens path for reading with O_DIRECT, or returns nil.
func openDirect(path string) *os.File {
	f, _ := OpenRegular(path, os.O_RDONLY|syscall.O_DIRECT, 0) // an ordinary open reports the error
	return f
}

// preadOnce is pread. Unlike os.File.ReadAt, it does not continue at the unaligned end of the file.
func preadOnce(f *os.File, b []byte, off int64) (n int, err error) {
	conn, err := f.SyscallConn()
	if err != nil {
		return 0, err
	}
	closed := conn.Control(func(fd uintptr) {
		for err = syscall.EINTR; err == syscall.EINTR; {
			n, err = syscall.Pread(int(fd), b, off)
		}
	})
	if closed != nil {
		return 0, os.ErrClosed
	}
	return max(n, 0), err
}
