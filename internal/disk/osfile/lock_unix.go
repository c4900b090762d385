//go:build darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd

package osfile

import (
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

// Lock takes an exclusive flock on f without waiting. The error matches syscall.EWOULDBLOCK if the
// lock is held through another descriptor.
func Lock(f *os.File) error { return portablefs.TryLock(f) }

// Unlock releases the lock on f.
func Unlock(f *os.File) error { return portablefs.Unlock(f) }
