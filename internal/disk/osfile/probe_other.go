//go:build !linux

package osfile

import (
	"io/fs"
)

// ReadUncached returns the first size bytes of the file at path. This platform may serve them from
// the page cache.
func ReadUncached(path string, size int) ([]byte, error) { return readPrefix(path, size) }

// OnReadOnlyDisk always reports false on this platform.
func OnReadOnlyDisk(string) bool { return false }

// Identity returns "" on this platform.
func Identity(fs.FileInfo) string { return "" }
