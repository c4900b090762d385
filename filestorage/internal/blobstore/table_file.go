package blobstore

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// The table lies beside the log (rule Q10), because people copy, link and chmod blob directories on the assumption
// that no file in them ever changes. A table that is not this storage's alone, or that cannot be used, is made again
// from what is readable of it. Adoption then fills the gaps.

const tableTempSuffix = ".tmp"

// openTable opens the table of a data file, if it has one. The first put creates it.
func openTable(dataFile string, durable bool, warn func(error)) *table {
	t := &table{dataFile: dataFile, durable: durable, warn: warn, syncFile: osfile.Datasync}
	_ = os.Remove(t.path() + tableTempSuffix) // left by a crash
	t.mu.Lock()
	defer t.mu.Unlock()
	f, info, err := openRegular(t.path(), os.O_RDWR)
	switch {
	case isMissing(err):
	case err == nil && osfile.HasOneName(info):
		t.useLocked(f, info.Size())
	default:
		if err == nil {
			_ = f.Close() // not used
		}
		t.report(t.renewLocked())
	}
	return t
}

func (t *table) path() string { return t.dataFile + blobdir.SumsSuffix }

// openRegular opens a file that is no symbolic link, pipe or device.
func openRegular(path string, flags int) (*os.File, fs.FileInfo, error) {
	named, err := os.Lstat(path)
	if err != nil {
		return nil, nil, err
	}
	if !named.Mode().IsRegular() {
		return nil, nil, fmt.Errorf("%s is not a regular file", path)
	}
	f, err := os.OpenFile(path, flags, 0)
	return f, named, err
}

// useLocked makes f the table's file, and closes the previous one.
func (t *table) useLocked(f *os.File, size int64) {
	levels := int32(0)
	for levels < maxLevels && levelStart(levels) < size {
		levels++
	}
	t.size, t.dirty = size, false
	t.levels.Store(levels)
	t.unusable.Store(false)
	if old := t.f.Swap(f); old != nil {
		_ = old.Close() // f has its contents
	}
}

func (t *table) createLocked() error {
	if t.unusable.Load() { // a commit must not wait for another attempt to copy it
		return fmt.Errorf("%s cannot be opened", t.path())
	}
	f, err := osfile.CreateLike(t.path(), os.O_RDWR|os.O_EXCL, t.dataFile)
	if err != nil {
		t.unusable.Store(errors.Is(err, fs.ErrExist))
		return err
	}
	t.useLocked(f, 0)
	return nil
}

// renewLocked replaces the file at the path with a copy of the open table, or else of that file.
func (t *table) renewLocked() error {
	t.unusable.Store(true)
	t.reduced.Store(true)
	if f := t.f.Load(); f != nil {
		return t.copyLocked(f, t.size)
	}
	f, info, err := openRegular(t.path(), os.O_RDONLY)
	if err != nil {
		return t.copyLocked(nil, 0)
	}
	defer f.Close() // only read
	return t.copyLocked(f, info.Size())
}

// copyLocked atomically and durably replaces the table with what is readable of the first size bytes of from.
func (t *table) copyLocked(from *os.File, size int64) error {
	temp := t.path() + tableTempSuffix
	f, err := osfile.CreateLike(temp, os.O_RDWR|os.O_TRUNC, t.dataFile)
	if err != nil {
		return err
	}
	bad, err := t.copyReadable(f, from, size)
	if err == nil && t.durable {
		err = t.syncFile(f)
	}
	if err = errors.Join(err, f.Close()); err == nil { // some systems cannot rename an open file
		err = os.Rename(temp, t.path())
	}
	if err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	if f, _, err = openRegular(t.path(), os.O_RDWR); err != nil {
		return err
	}
	if len(bad) > 0 && t.renewed != nil {
		t.renewed(bad)
	}
	t.useLocked(f, size)
	if t.durable {
		return osfile.SyncParent(t.path())
	}
	return nil
}

// copyReadable copies size bytes to an empty file, and returns the offsets of the bad blocks.
func (t *table) copyReadable(to, from *os.File, size int64) (bad []int64, err error) {
	if err := to.Truncate(size); err != nil || size == 0 {
		return nil, err
	}
	direct := osfile.NewDirect(from)
	defer direct.Close()
	buf := make([]byte, firstBuckets*bucketLen)
	for at := int64(0); at < size && err == nil; at += int64(len(buf)) {
		b := buf[:min(int64(len(buf)), size-at)]
		bad = append(bad, salvage(from, direct, b, at)...)
		if bytes.Count(b, []byte{0}) < len(b) { // most of the last level is a hole
			_, err = to.WriteAt(b, at)
		}
		if err == nil && t.durable && at > 0 && at%vfs.SyncEvery == 0 {
			err = t.syncFile(to)
		}
	}
	return bad, err
}

// maintain makes the table again if it is unusable, or if its file was removed, replaced or shortened.
func (t *table) maintain() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.unusable.Load() && t.isAtPathLocked() {
		return nil
	}
	if _, err := os.Stat(t.dataFile); err != nil { // the whole storage is being removed
		return nil
	}
	return t.renewLocked()
}

func (t *table) isAtPathLocked() bool {
	f := t.f.Load()
	if f == nil {
		return true
	}
	open, err := f.Stat()
	named, missing := os.Lstat(t.path())
	return err == nil && missing == nil && os.SameFile(open, named) && open.Size() >= t.size
}
