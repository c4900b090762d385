//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package osfile

import (
	"os"

	"github.com/zeoraid/raidstorage/storage"
)

// Lock refuses: without a lock that Python respects two writers could meet.
func Lock(*os.File) error {
	return &storage.UnsupportedError{Capability: "file locking"}
}

// Unlock has nothing to release.
func Unlock(*os.File) error { return nil }
