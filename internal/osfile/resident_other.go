//go:build !linux

package osfile

// Resident returns true, because this platform's page cache is not queried.
func Resident(mapping []byte, off, n int64) bool { return true }
