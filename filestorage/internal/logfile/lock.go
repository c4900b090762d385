package logfile

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// LockSuffix is the suffix of the lock file.
const LockSuffix = ".lock"

// LockedError reports that another writer holds the lock of the file at Path.
type LockedError struct {
	Path string
	Err  error
}

func (e *LockedError) Error() string { return e.Path + " is locked: " + e.Err.Error() }

// Lock excludes other writers until Close. A new lock file gets the owner and permissions of the file at like.
func (l *Log) Lock(like string) (err error) {
	l.lock, err = lockFile(l.path+LockSuffix, like)
	return err
}

// lockFile takes the same lock as Python's zc.lockfile: an exclusive flock on the lock file. The
// file is never removed, because two processes could then lock different files of the same name.
func lockFile(path, like string) (*os.File, error) {
	f, err := osfile.CreateLike(path, os.O_RDWR, like)
	if err != nil {
		return nil, err
	}
	if err := osfile.Lock(f); err != nil {
		_ = f.Close() // nothing was written
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, &LockedError{Path: path, Err: err}
		}
		return nil, err
	}
	content := lockContent()
	if _, err = f.WriteAt([]byte(content), 0); osfile.IsBadSector(err) && f.Truncate(0) == nil { // that frees the block
		_, err = f.WriteAt([]byte(content), 0)
	}
	if err == nil {
		err = f.Truncate(int64(len(content)))
	}
	if osfile.IsFull(err) { // the pid only serves error messages
		_ = f.Truncate(0)
	} else if err != nil {
		_ = f.Close() // report the first error
		return nil, err
	}
	return f, nil
}

// LockedSince returns when a writer has last opened the data file at path, or the zero time if that is unknown.
func LockedSince(path string) time.Time {
	info, err := os.Stat(path + LockSuffix)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

func lockContent() string { return fmt.Sprintf(" %d\n", os.Getpid()) }

// lockData also locks the data file itself, in case the lock file is removed while the storage is
// open. Python ignores this lock, so its readers and tools are unaffected. The lock is skipped if
// the file system does not support it, or if it would block readers such as backups and Check, as
// on SMB shares.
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
		return nil // not caused by the lock
	}
	defer reader.Close()
	if _, err := reader.Read(make([]byte, 1)); errors.Is(err, syscall.EACCES) {
		return osfile.Unlock(f)
	}
	return nil
}
