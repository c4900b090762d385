package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
)

// tempDirsVariable lists the candidates for TMPDIR. The container image sets it, because its writable
// directories depend on how it is run.
const tempDirsVariable = "ZEORAID_TEMP_DIRS"

// setTempDir sets TMPDIR, if it is empty, to the first writable candidate. Every command calls it, so
// it writes nothing, and does not wait for a disk that hangs.
func setTempDir() {
	if os.Getenv("TMPDIR") != "" {
		return
	}
	const writeAndSearch, timeout = 2 | 1, time.Second
	for _, dir := range filepath.SplitList(os.Getenv(tempDirsVariable)) {
		if diskguard.New(dir).Do(context.Background(), timeout, func() error { return syscall.Access(dir, writeAndSearch) }) == nil {
			_ = os.Setenv("TMPDIR", dir) // it comes from the environment, so it is valid
			return
		}
	}
}

const (
	scratchPattern = "zeoraid-scratch-*"
	// scratchLock is a file that is locked while its scratch directory is in use.
	scratchLock = "in-use"
)

// makeScratchDir creates a directory for a copy of a database in parent, or else in the temporary
// directory. It first removes the copies that killed commands have left there, because that may be the
// volume of the live database, in a container that has no other program to remove them.
func makeScratchDir(parent string) (dir string, remove func(), err error) {
	if dir, err = os.MkdirTemp(parent, scratchPattern); err != nil {
		return "", nil, err
	}
	removeAbandonedScratchDirs(filepath.Dir(dir))
	lock, err := os.CreateTemp(dir, "")
	if err != nil {
		return "", nil, errors.Join(err, os.Remove(dir))
	}
	// The file gets its name only once it is locked. Without one, the directory is never taken for abandoned.
	if tryLock(lock) {
		_ = os.Rename(lock.Name(), filepath.Join(dir, scratchLock))
	}
	return dir, func() {
		os.RemoveAll(dir)
		lock.Close()
		os.RemoveAll(dir) // NFS keeps the directory of an open file
	}, nil
}

func removeAbandonedScratchDirs(parent string) {
	entries, _ := os.ReadDir(parent) // they only waste space
	for _, e := range entries {
		if ok, _ := filepath.Match(scratchPattern, e.Name()); !ok || !e.IsDir() {
			continue
		}
		dir := filepath.Join(parent, e.Name())
		if lock, err := os.OpenFile(filepath.Join(dir, scratchLock), os.O_RDWR|syscall.O_NOFOLLOW, 0); err == nil {
			abandoned := tryLock(lock)
			lock.Close() // first, because NFS keeps the directory of an open file
			if abandoned {
				os.RemoveAll(dir)
			}
		}
	}
}

func tryLock(f *os.File) bool {
	return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil
}
