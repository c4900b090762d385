//go:build !linux

package testutil

import "testing"

// PreallocatingDir returns t.TempDir, because no file system reserves space on this platform.
func PreallocatingDir(t testing.TB) string { return t.TempDir() }
