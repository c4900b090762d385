//go:build !linux

package osfile

import (
	"errors"
	"os"
)

// SyncFS is not supported on this platform.
func SyncFS(*os.File) error { return errors.ErrUnsupported }

// CanSyncFS returns false.
func CanSyncFS(*os.File, int64) bool { return false }
