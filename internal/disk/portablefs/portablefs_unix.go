//go:build unix

package portablefs

import (
	"errors"
	"os"
	"syscall"
)

// ErrLocked is matched by the error of [TryLock] if another open file holds the lock.
const ErrLocked = syscall.EWOULDBLOCK

// TryLock takes an exclusive flock on f without waiting. The lock ends with [Unlock] or with the
// process.
func TryLock(f *os.File) error { return flock(f, syscall.LOCK_EX|syscall.LOCK_NB) }

// Unlock releases the lock that [TryLock] took.
func Unlock(f *os.File) error { return flock(f, syscall.LOCK_UN) }

func flock(f *os.File, how int) error {
	for {
		err := syscall.Flock(int(f.Fd()), how)
		if !errors.Is(err, syscall.EINTR) {
			return os.NewSyscallError("flock", err)
		}
	}
}

func openDir(dir string) (*os.File, error) { return os.Open(dir) }
