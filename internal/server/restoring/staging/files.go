package staging

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// sizeOf returns the size of the file at path, or 0 if there is none.
func sizeOf(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

// remove durably removes a file or a tree, if it exists.
func remove(path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return errors.Join(os.RemoveAll(path), osfile.SyncParent(path))
}

// makeDir durably creates path and its missing parents.
func makeDir(path string, mode fs.FileMode) error {
	if path = filepath.Clean(path); osfile.Exists(path) || path == filepath.Dir(path) {
		return nil
	}
	if err := makeDir(filepath.Dir(path), mode); err != nil {
		return err
	}
	if err := os.Mkdir(path, mode); err != nil {
		return err
	}
	return osfile.SyncParent(path)
}

// makeBlobDir creates a directory with the owner and the permissions of the backend's blob directory.
func (b Backend) makeBlobDir(path string) error {
	info, err := os.Stat(b.BlobDir)
	if err == nil {
		err = makeDir(path, 0o700)
	}
	if err != nil {
		return err
	}
	if err := os.Chmod(path, info.Mode()|0o700); err != nil && !osfile.IsDenied(err) {
		return err
	}
	return osfile.ChownLike(path, info)
}

// symlink durably makes path lead to target, unless path exists.
func symlink(target, path string) error {
	if err := os.Symlink(mounts.Resolve(target), path); err != nil && !osfile.Exists(path) {
		return err
	}
	return osfile.SyncParent(path)
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := osfile.CreateLike(to, os.O_WRONLY|os.O_TRUNC, from)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Sync(), out.Close(), osfile.SyncParent(to))
}

// lock locks the file at path, which it creates with the owner and the permissions of like.
func lock(path, like string) (unlock func(), _ error) {
	f, err := osfile.CreateLike(path, os.O_RDWR, like)
	if err != nil {
		return nil, err
	}
	if err = osfile.Lock(f); errors.Is(err, syscall.EWOULDBLOCK) {
		err = &filestorage.LockedError{Path: path, Err: err}
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() { _, _ = osfile.Unlock(f), f.Close() }, nil
}
