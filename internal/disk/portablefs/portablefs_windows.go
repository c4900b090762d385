package portablefs

import (
	"math"
	"os"

	"golang.org/x/sys/windows"
)

// ErrLocked is matched by the error of [TryLock] if another open file holds the lock.
const ErrLocked = windows.ERROR_LOCK_VIOLATION

// lockedByte returns the position of the byte that stands for the whole file. Windows locks are
// mandatory, so the byte lies far beyond the content, which other processes can then still read.
func lockedByte() *windows.Overlapped { return &windows.Overlapped{OffsetHigh: math.MaxInt32} }

// TryLock takes an exclusive advisory lock on f, or returns [ErrLocked]. The lock ends with
// [Unlock] or with the process.
func TryLock(f *os.File) error {
	const flags = windows.LOCKFILE_EXCLUSIVE_LOCK | windows.LOCKFILE_FAIL_IMMEDIATELY
	return windows.LockFileEx(windows.Handle(f.Fd()), flags, 0, 1, 0, lockedByte())
}

// Unlock releases the lock that [TryLock] took.
func Unlock(f *os.File) error {
	return windows.UnlockFileEx(windows.Handle(f.Fd()), 0, 1, 0, lockedByte())
}

// openDir opens a directory with write access, which FlushFileBuffers requires.
func openDir(dir string) (*os.File, error) {
	name, err := windows.UTF16PtrFromString(dir)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: dir, Err: err}
	}
	const share = windows.FILE_SHARE_READ | windows.FILE_SHARE_WRITE | windows.FILE_SHARE_DELETE
	h, err := windows.CreateFile(name, windows.GENERIC_READ|windows.GENERIC_WRITE, share, nil,
		windows.OPEN_EXISTING, windows.FILE_FLAG_BACKUP_SEMANTICS, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: dir, Err: err}
	}
	return os.NewFile(uintptr(h), dir), nil
}
