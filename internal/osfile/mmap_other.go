//go:build !darwin && !freebsd && !linux

package osfile

import (
	"errors"
	"os"
)

// Map returns errors.ErrUnsupported on this platform.
func Map(*os.File, int64) ([]byte, error) { return nil, errors.ErrUnsupported }

// Unmap does nothing on this platform.
func Unmap([]byte) error { return nil }
