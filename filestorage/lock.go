package filestorage

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/osfile"
)

// lockSuffix is that of the lock file beside a data file.
const lockSuffix = ".lock"

// LockedError indicates that the file is already open for writing, either in another process
// (Python or Go) or by another [Storage] in this process.
type LockedError struct {
	Path string // the lock file, or the data file if that file itself is locked
	Err  error  // underlying system error
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("%s is locked: another process has the storage open (%v)", e.Path, e.Err)
}

func (e *LockedError) Unwrap() error { return e.Err }

// LockedFile returns the path of the data file.
func (e *LockedError) LockedFile() string { return strings.TrimSuffix(e.Path, lockSuffix) }

// lockFile takes the lock that Python's zc.lockfile takes: an exclusive flock on a
// file beside the data. The file stays when the lock is released: removing it would
// let two processes lock two files of the same name. A new one is as the file at like.
func lockFile(path, like string) (*os.File, error) {
	f, err := osfile.CreateLike(path, os.O_RDWR, like)
	if err != nil {
		return nil, err
	}
	if err := osfile.Lock(f); err != nil {
		_ = f.Close() // nothing was written to it
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, &LockedError{Path: path, Err: err}
		}
		return nil, err
	}
	content := fmt.Sprintf(" %d\n", os.Getpid())
	if _, err = f.WriteAt([]byte(content), 0); err == nil {
		err = f.Truncate(int64(len(content)))
	}
	if err != nil {
		_ = f.Close() // the first error is the one to report
		return nil, err
	}
	return f, nil
}

// lockData locks the data file itself, too: somebody may have removed the lock file while a
// server had the storage open. Python takes no notice of that lock, so its readers and tools
// work as before; where the file system has no locks, the lock file must do. So it must where
// a lock keeps others from reading, as on SMB shares: backups, and Check, read beside us.
func lockData(f *os.File) error {
	err := osfile.Lock(f)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return &LockedError{Path: f.Name(), Err: err}
	}
	if err != nil {
		return nil
	}
	reader, err := os.Open(f.Name())
	if err != nil {
		return nil // not the lock's doing, and opening it again is for others to judge
	}
	defer reader.Close()
	if _, err := reader.Read(make([]byte, 1)); errors.Is(err, syscall.EACCES) {
		return osfile.Unlock(f)
	}
	return nil
}

// unlockFile releases the lock. Closing the file alone would leave it locked while a
// process that this one is just starting still has a copy of the descriptor.
func unlockFile(f *os.File) error { return errors.Join(osfile.Unlock(f), f.Close()) }
