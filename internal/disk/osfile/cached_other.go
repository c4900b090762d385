//go:build !linux

package osfile

import (
	"errors"
	"os"
)

// CacheReader reads from the page cache on Linux.
type CacheReader struct{}

// NewCacheReader returns a reader that supports no reads.
func NewCacheReader(*os.File) *CacheReader { return &CacheReader{} }

// Read returns [errors.ErrUnsupported].
func (*CacheReader) Read([]byte, int64) (bool, error) { return false, errors.ErrUnsupported }

// ReadIfCached returns [errors.ErrUnsupported].
func (*CacheReader) ReadIfCached([]byte, int64, int64) (bool, error) {
	return false, errors.ErrUnsupported
}

// Lacks returns false.
func (*CacheReader) Lacks(int64, int64) bool { return false }

// Prefetch does nothing.
func Prefetch(*os.File, int64, int64) {}
