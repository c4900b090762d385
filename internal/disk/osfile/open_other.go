//go:build !linux

package osfile

import (
	"io/fs"
	"os"
)

// OpenRegular is os.OpenFile for a regular file.
func OpenRegular(path string, flags int, perm fs.FileMode) (*os.File, error) {
	return os.OpenFile(path, flags, perm)
}
