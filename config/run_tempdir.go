package config

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
)

// TempDirs returns the directories for spooling large transactions and blobs, by storage name, for the ZEO
// server's configuration.
func (c *Config) TempDirs() map[string][]string {
	all := make(map[string][]string)
	for _, v := range c.Here() {
		if dirs := tempDirs(v); dirs != nil {
			all[v.Name] = dirs
		}
	}
	return all
}

// tempDirs returns the directories for spooling a storage's large transactions and blobs, in order
// of preference. They are on the destination disks, because the system's temporary directory may be
// small or in memory. Only the last element of each path may be missing. A storage without a disk
// has none.
func tempDirs(v Storage) []string {
	switch k := v.Kind.(type) {
	case *FileStorage:
		switch {
		case k.ReadOnly:
		case k.BlobDir != "":
			// ZODB uses the same directory; see its blob.py. The trailing dot keeps callers from
			// creating it: an otherwise empty blob directory that contains it, such as an unmounted
			// mount point, would be taken for one with the oldest layout.
			return []string{filepath.Join(k.BlobDir, "tmp") + "/."}
		default:
			return []string{filepath.Dir(k.Path)}
		}
	case *Mirror:
		own := k.ownTempDirs()
		all := slices.Clone(own[:len(own)-1])
		for _, m := range k.Members {
			if f, ok := m.Kind.(*FileStorage); ok && f.BlobDir != "" {
				all = append(all, tempDirs(m)...)
			}
		}
		return append(all, own[len(own)-1])
	}
	return nil
}

// ownTempDirs returns the candidates for components that keep one temporary directory while they
// are open. It must not be on a backend's disk, whose failure would then take out the other
// backends too. The state directory is safe, because a mirror cannot run for long without it
// anyway.
func (m *Mirror) ownTempDirs() []string {
	all := []string{filepath.Join(m.StateDir, "tmp")}
	if m.TempDir != "" {
		all = append([]string{m.TempDir}, all...)
	}
	return all
}

// firstWritable returns the first of dirs that is writable now, or "".
func firstWritable(dirs []string) string {
	const write = 2
	for _, dir := range dirs {
		_ = os.Mkdir(dir, 0o700) // if this fails, so does the access check
		if syscall.Access(dir, write) == nil {
			return dir
		}
	}
	return ""
}

// firstResponsive is like firstWritable, but skips a directory whose disk hangs.
func firstResponsive(disks *tempdir.Disks, dirs []string) string {
	for _, dir := range dirs {
		if found, _ := tempdir.Call(disks, dir+"/.", func() (string, error) { return firstWritable([]string{dir}), nil }, nil); found != "" {
			return found
		}
	}
	return ""
}

// leftovers are the temporary files that a killed server has left for a storage.
type leftovers struct {
	files []string
	lock  *os.File // if not nil, must stay open as long as the storage
}

// findLeftovers returns the leftovers in the directories of v. Several mirrors may share a
// temp-dir. Each holds a shared lock on it while open, and its files count as leftovers only if
// there is no other holder.
func findLeftovers(v Storage, dirs []string) (left leftovers) {
	if m, ok := v.Kind.(*Mirror); ok && m.TempDir != "" {
		_ = os.Mkdir(m.TempDir, 0o700) // as in firstWritable
		if dir, err := os.Open(m.TempDir); err == nil {
			left.lock = dir
			unshared := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
			if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_SH); err != nil || !unshared {
				dirs = slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return dir == m.TempDir })
			}
		}
	}
	left.files = leftoverFiles(dirs)
	return left
}

// leftoverFiles lists the server's temporary files in dirs. They may belong to a running server
// until this process has opened the storage exclusively; only then may they be removed.
func leftoverFiles(dirs []string) []string {
	var all []string
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // a missing directory has no leftovers
		for _, e := range entries {
			for _, prefix := range []string{"zeoserver-blob-", "zeoserver-txn-", "zeoclient-"} {
				if strings.HasPrefix(e.Name(), prefix) && e.Type() == fs.FileMode(0) {
					all = append(all, filepath.Join(dir, e.Name()))
				}
			}
		}
	}
	return all
}

func removeAll(paths []string) error {
	var errs []error
	for _, path := range paths {
		errs = append(errs, os.Remove(path))
	}
	return errors.Join(errs...)
}

// withDiskTimeout returns the result of do, or false if do takes longer than diskTimeout. A mirror
// starts without a backend whose disk hangs, so no other step may wait for that disk. The calls go to
// various disks, so they share no guard.
func withDiskTimeout[T any](do func() T) (result T, ended bool) {
	result, err := diskguard.Call(context.Background(), diskguard.New(""), diskTimeout, func() (T, error) { return do(), nil }, nil)
	return result, err == nil
}
