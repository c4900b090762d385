package config

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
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

// tempDirs are where large transactions and blobs of a storage wait, in the order of
// preference: on the disks where they will be in the end, as the system's directory for
// temporary files may be small, or memory. Only their last element may be missing. A
// storage without a disk has none.
func tempDirs(v Storage) []string {
	switch k := v.Kind.(type) {
	case *FileStorage:
		switch {
		case k.ReadOnly:
		case k.BlobDir != "":
			// ZODB's own, see its blob.py. The dot keeps others from making it: an empty
			// directory with it, such as where a disk is not mounted, passes for one with
			// the oldest layout.
			return []string{filepath.Join(k.BlobDir, "tmp") + "/."}
		default:
			return []string{filepath.Dir(k.Path)}
		}
	case *Mirror:
		own := k.ownTempDirs()
		all := slices.Clone(own[:len(own)-1])
		for _, m := range k.Members {
			if f, ok := m.Kind.(*FileStorage); ok && f.BlobDir != "" {
				all = append(all, tempDirs(m)...) // those with blobs
			}
		}
		return append(all, own[len(own)-1])
	}
	return nil
}

// ownTempDirs are for what has one directory for as long as it is open. It must not be a
// member's: one dead disk would take the other members out, too. Without the state directory
// no mirror works for long.
func (m *Mirror) ownTempDirs() []string {
	all := []string{filepath.Join(m.StateDir, "tmp")}
	if m.TempDir != "" {
		all = append([]string{m.TempDir}, all...)
	}
	return all
}

// firstWritable returns the first directory that can be written to now, empty for none.
func firstWritable(dirs []string) string {
	const write = 2
	for _, dir := range dirs {
		_ = os.Mkdir(dir, 0o700) // where that fails, so does the next line
		if syscall.Access(dir, write) == nil {
			return dir
		}
	}
	return ""
}

// leftovers are what a server that was killed has left of a storage.
type leftovers struct {
	files []string
	lock  *os.File // is to be open as long as the storage, if it is not nil
}

// findLeftovers finds what was left in the directories of v. A temp-dir may be that of several mirrors: as long as one of them
// is open its directory is locked, shared with the others, and what is in it stays.
func findLeftovers(v Storage, dirs []string) (left leftovers) {
	if m, ok := v.Kind.(*Mirror); ok && m.TempDir != "" {
		_ = os.Mkdir(m.TempDir, 0o700) // as usable does
		if dir, err := os.Open(m.TempDir); err == nil {
			left.lock = dir
			standalone := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
			if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_SH); err != nil || !standalone {
				dirs = slices.DeleteFunc(slices.Clone(dirs), func(dir string) bool { return dir == m.TempDir })
			}
		}
	}
	left.files = leftoverFiles(dirs)
	return left
}

// leftoverFiles returns the files in dirs that a server leaves when it is killed. They are its
// own until the storage, which one process alone may have, is open: then they can go.
func leftoverFiles(dirs []string) []string {
	var all []string
	for _, dir := range dirs {
		entries, _ := os.ReadDir(dir) // a directory that is not there has none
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

// withDiskTimeout returns what do does, and whether that was before its disk passes for one that hangs. A mirror starts without
// such a member, so nothing else may wait for it.
func withDiskTimeout[T any](do func() T) (result T, ended bool) {
	done := make(chan T, 1)
	go func() { done <- do() }()
	timer := time.NewTimer(diskTimeout)
	defer timer.Stop()
	select {
	case result = <-done:
		return result, true
	case <-timer.C:
		return result, false
	}
}
