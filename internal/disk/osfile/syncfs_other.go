//go:build !linux

package osfile

import (
	"errors"
	"os"
)

// SyncFS is not supported on this platform.
func SyncFS(*os.File) error { return errors.ErrUnsupported }

// CanSyncFS returns false.
func CanSyncFS(*os.File) (unwritten int64, ok bool) { return 0, false }
