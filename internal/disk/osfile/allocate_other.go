//go:build !linux

package osfile

import (
	"errors"
	"os"
)

// Reflink always fails on this platform.
func Reflink(_, _ *os.File) error { return errors.ErrUnsupported }

// Preallocates always reports false on this platform.
func Preallocates(*os.File) bool { return false }

// Allocate is not supported on this platform.
func Allocate(*os.File, int64, int64) error { return errors.ErrUnsupported }

// CopiesOnWrite always reports false on this platform.
func CopiesOnWrite(*os.File) bool { return false }

// CreateUnnamed is not supported on this platform.
func CreateUnnamed(string) (*os.File, error) { return nil, errors.ErrUnsupported }

// Deallocate empties f.
func Deallocate(f *os.File) error { return f.Truncate(0) }

// Unshare is not supported on this platform.
func Unshare(*os.File, int64) error { return errors.ErrUnsupported }

// FreePrefix is not supported on this platform.
func FreePrefix(*os.File, int64) error { return errors.ErrUnsupported }

// OpenElsewhere is not supported on this platform.
func OpenElsewhere(*os.File) (bool, error) { return false, errors.ErrUnsupported }
