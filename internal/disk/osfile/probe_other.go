//go:build !linux

package osfile

import (
	"io/fs"
)

// OnReadOnlyDisk always reports false on this platform.
func OnReadOnlyDisk(string) bool { return false }

// Identity returns "" on this platform.
func Identity(fs.FileInfo) string { return "" }
