package osfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// Absolute returns the absolute form of path, or its clean form if there is no working directory.
func Absolute(path string) string {
	abs, err := filepath.Abs(path)
	if err != nil {
		return filepath.Clean(path)
	}
	return abs
}

// Exists reports whether path certainly exists, even if it is a symbolic link that leads nowhere.
func Exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// TargetExists is like [Exists], but follows a symbolic link.
func TargetExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// MayExist returns false only if path is known to be missing.
func MayExist(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// Existing returns the paths of the named files that certainly exist in dir.
func Existing(dir string, names ...string) (paths []string) {
	for _, name := range names {
		path := filepath.Join(dir, name)
		if TargetExists(path) {
			paths = append(paths, path)
		}
	}
	return paths
}
