package filestorage

import (
	"io/fs"
	"os"
	"path/filepath"
)

// Permissions of what is new. What is made beside a data file gets those of that file.
const (
	ownFile = 0o600
	ownDir  = 0o700
)

// createByUmask creates the lock file and the blob directory of a storage, if they are missing, with
// the permissions that the umask leaves. See Options.UseUmask.
func createByUmask(path string, opts Options) error {
	if !isThere(path) { // else the lock file gets the permissions of the data file
		f, err := os.OpenFile(path+lockSuffix, os.O_RDWR|os.O_CREATE, 0o666)
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	if opts.BlobDir == "" {
		return nil
	}
	d := blobDir{path: filepath.Clean(opts.BlobDir), sync: opts.Durability == Sync, syncFile: (*os.File).Sync}
	return d.makeDir(d.path, 0o777)
}

// createLike makes a file, with flags besides os.O_CREATE, that may be read and written by
// whom the one at like may be, and belongs to its owner: what a pack or a tool run by root
// leaves must not keep the server out. If there is none at like, it is for its owner alone.
func createLike(path string, flags int, like string) (*os.File, error) {
	info, err := os.Stat(like)
	mode := fs.FileMode(ownFile)
	if err == nil {
		mode = info.Mode().Perm()
	}
	_, missing := os.Lstat(path)
	f, err := os.OpenFile(path, flags|os.O_CREATE, ownFile)
	if err != nil || info == nil || missing == nil {
		return f, err
	}
	if err := f.Chmod(mode); err != nil && !isDenied(err) {
		_ = f.Close() // it is empty
		return nil, err
	}
	return f, giveTo(path, info)
}

// realPath returns the path of the file that path names, which may be a symbolic link.
func realPath(path string) string {
	info, err := os.Lstat(path)
	if err != nil || info.Mode()&fs.ModeSymlink == 0 {
		return path
	}
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		return path
	}
	return real
}
