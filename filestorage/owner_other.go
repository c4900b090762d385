//go:build !(darwin || dragonfly || freebsd || illumos || linux || netbsd || openbsd)

package filestorage

import "io/fs"

func giveTo(string, fs.FileInfo) error { return nil }

func isDenied(error) bool { return true }

func sameDevice(_, _ fs.FileInfo) bool { return true }
