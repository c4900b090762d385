//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package osfile

import "io/fs"

// SameOwner always reports false on this platform.
func SameOwner(_, _ fs.FileInfo) bool { return false }

// ChownLike does nothing on this platform.
func ChownLike(string, fs.FileInfo) error { return nil }

// IsDenied reports true for every error, because this platform has no Unix permissions.
func IsDenied(error) bool { return true }

// SameDevice assumes that all files are on one file system.
func SameDevice(_, _ fs.FileInfo) bool { return true }

// IsUnlinked always reports false on this platform.
func IsUnlinked(fs.FileInfo) bool { return false }

// HasOneName always reports false, because this platform's file information has no link count.
func HasOneName(fs.FileInfo) bool { return false }

// Inode always returns 0, because this platform's file information has no such number.
func Inode(fs.FileInfo) uint64 { return 0 }
