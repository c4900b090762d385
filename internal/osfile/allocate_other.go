//go:build !linux

package osfile

import (
	"errors"
	"os"
)

// Preallocates always reports false on this platform.
func Preallocates(*os.File) bool { return false }

// Allocate is not supported on this platform.
func Allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }
