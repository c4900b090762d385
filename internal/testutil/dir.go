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
