//go:build unix

package fdlimit

import (
	"errors"
	"math"

	"golang.org/x/sys/unix"
)

// openFileLimit reads the limit on every call, as prlimit can change it at run time.
func openFileLimit() (limit int, ok bool) {
	var r unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &r) != nil || uint64(r.Cur) > math.MaxInt32 {
		return 0, false
	}
	return int(r.Cur), true
}

// lowestFree returns the descriptor that would be opened next, or 0 if that is unknown.
func lowestFree() int {
	fd, err := unix.FcntlInt(uintptr(unix.Stdin), unix.F_DUPFD_CLOEXEC, 0)
	if errors.Is(err, unix.EMFILE) {
		return math.MaxInt
	}
	if err != nil {
		return 0
	}
	_ = unix.Close(fd) // a duplicate: no data can be lost
	return fd
}
