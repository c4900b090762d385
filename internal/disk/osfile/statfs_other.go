//go:build !darwin && !freebsd && !linux

package osfile

import "errors"

// DiskSpace returns errors.ErrUnsupported on this platform.
func DiskSpace(string) (free, disk int64, err error) { return 0, 0, errors.ErrUnsupported }

// DiskInodes returns a total of 0, which means unknown.
func DiskInodes(string) (free, total int64) { return 0, 0 }
