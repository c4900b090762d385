package testutil

import (
	"os"
	"testing"
)

// MemoryDir returns a temporary directory in /dev/shm, where fsync is free and which usually is a
// different file system from that of t.TempDir. Without /dev/shm it returns t.TempDir.
func MemoryDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "raidstorage-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) }) // a leftover does not affect the result
	return dir
}

// ShortDir returns a temporary directory whose path is short enough for Unix sockets, which allow
// about 100 bytes. That of t.TempDir contains the test's name, and TMPDIR itself may be long.
func ShortDir(t testing.TB) string {
	t.Helper()
	parent := os.TempDir()
	if len(parent) > 50 {
		parent = "/tmp"
	}
	dir, err := os.MkdirTemp(parent, "zeo")
	Must(t, err)
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	return dir
}
