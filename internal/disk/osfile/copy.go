package osfile

import (
	"io/fs"
	"os"
	"path/filepath"
)

// Directory returns the directory that contains path, or its target if path is a symbolic link. It returns nil on an error.
func Directory(path string) fs.FileInfo {
	info, err := os.Stat(filepath.Dir(RealPath(filepath.Clean(path))))
	if err != nil {
		return nil
	}
	return info
}

// CopyPerm returns the permissions for a copy at path of a file or directory that has perm, and whose [Directory] is home.
// Anywhere else only the owner has access, because home may be all that keeps other users out.
func CopyPerm(path string, perm fs.FileMode, home fs.FileInfo) fs.FileMode {
	if os.SameFile(Directory(path), home) {
		return perm
	}
	return perm & 0o700
}

// CreateCopy creates a file for a copy of original, with its owner and the permissions of [CopyPerm]. path must not exist.
func CreateCopy(path, original string) (*os.File, error) {
	info, err := os.Stat(original)
	if err != nil {
		return nil, err
	}
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, privateFile)
	if err != nil {
		return nil, err
	}
	return adopt(f, CopyPerm(path, info.Mode().Perm(), Directory(original)), info)
}
