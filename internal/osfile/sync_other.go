//go:build !linux

package osfile

import (
	"os"
	"runtime"
)

// Datasync makes the file durable.
func Datasync(f *os.File) error { return f.Sync() }

// IgnoreUnsupportedSync drops the error of systems that sync no directories.
func IgnoreUnsupportedSync(err error) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	return err
}

// Syncer makes a file durable.
type Syncer struct{}

// Sync calls Datasync.
func (*Syncer) Sync(f *os.File) error { return Datasync(f) }

// Close does nothing.
func (*Syncer) Close() {}
