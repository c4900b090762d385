//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package osfile

import (
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

// Lock always fails on this platform. Without a lock that Python respects, two processes could
// write the same file.
func Lock(*os.File) error {
	return &storage.UnsupportedError{Capability: "file locking"}
}

// Unlock has nothing to release.
func Unlock(*os.File) error { return nil }
