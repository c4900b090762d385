//go:build !linux

package osfile

import (
	"os"
	"runtime"
)

// Datasync makes the file durable.
func Datasync(f *os.File) error { return f.Sync() }

// WriteOut calls Datasync, because this platform cannot write out a part of a file.
func WriteOut(f *os.File, _, _ int64) error { return Datasync(f) }

// IgnoreUnsupportedSync drops the error of a directory fsync on Windows, which does not support it.
func IgnoreUnsupportedSync(err error) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	return err
}

// Syncer calls Datasync, because this platform has no asynchronous fsync.
type Syncer struct{}

// Sync calls Datasync.
func (*Syncer) Sync(f *os.File) error { return Datasync(f) }

// Close does nothing.
func (*Syncer) Close() {}
