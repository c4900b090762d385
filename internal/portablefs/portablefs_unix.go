//go:build unix

package portablefs

import (
	"errors"
	"os"
	"syscall"
)

// TryLock takes an exclusive advisory lock on f, or returns [ErrLocked]. The lock ends with
// [Unlock] or with the process.
func TryLock(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}

// Unlock releases the lock that [TryLock] took.
func Unlock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }

func openDir(dir string) (*os.File, error) { return os.Open(dir) }
