package config

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
)

// absolute does not resolve symbolic links; the input limits stop an %include cycle through one.
func absolute(path string) string { return osfile.Absolute(path) }

func mayExist(path string) bool { return osfile.MayExist(path) }

func hasRecord(dir string) bool { return statedir.HasRecord(dir) }

// WithDiskTimeout returns the result of do, or false if do takes longer than limits.DiskTimeout. A mirror
// starts without a backend whose disk hangs, so no other step may wait for that disk. The calls go to
// various disks, so they share no guard.
func WithDiskTimeout[T any](do func() T) (result T, ended bool) {
	result, err := diskguard.Call(context.Background(), diskguard.New(""), limits.DiskTimeout, func() (T, error) { return do(), nil }, nil)
	return result, err == nil
}
