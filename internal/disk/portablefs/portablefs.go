// Package portablefs gives a few file operations their Unix semantics on Windows too: removing or
// renaming a file that is open, advisory locks, and fsync of a directory.
package portablefs

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
)

// OpenFile is like [os.OpenFile], but the file can be removed or renamed while it is open.
func OpenFile(name string, flag int, perm fs.FileMode) (*os.File, error) {
	if runtime.GOOS == "windows" {
		return openInRoot(name, flag, perm)
	}
	return os.OpenFile(name, flag, perm)
}

// Open is like [os.Open], but the file can be removed or renamed while it is open.
func Open(name string) (*os.File, error) { return OpenFile(name, os.O_RDONLY, 0) }

// CreateTemp is like [os.CreateTemp], but the file can be removed or renamed while it is open.
func CreateTemp(dir, pattern string) (*os.File, error) {
	f, err := os.CreateTemp(dir, pattern)
	if err != nil || runtime.GOOS != "windows" {
		return f, err
	}
	return reopenInRoot(f)
}

// openInRoot opens a file through an [os.Root], which on Windows passes FILE_SHARE_DELETE.
// os.OpenFile does not.
func openInRoot(name string, flag int, perm fs.FileMode) (*os.File, error) {
	root, err := os.OpenRoot(filepath.Dir(name))
	if err != nil {
		return nil, err
	}
	defer root.Close()
	return root.OpenFile(filepath.Base(name), flag, perm)
}

// reopenInRoot exchanges a new file for one opened by openInRoot. It removes the file on failure.
func reopenInRoot(f *os.File) (reopened *os.File, err error) {
	if err = f.Close(); err == nil {
		reopened, err = openInRoot(f.Name(), os.O_RDWR, 0)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(f.Name()))
	}
	return reopened, nil
}

// SyncDir makes the creations, removals and renames in a directory durable.
func SyncDir(dir string) error {
	d, err := openDir(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
