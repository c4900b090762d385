package filestorage

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// file is what the storage needs of its open file. Tests put failing ones in
// its place.
type file interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
	// Sync makes all that was written durable, and the file's length.
	Sync() error
	Close() error
}

// diskFile is an *os.File that syncs no more than data and length, see osfile.Datasync.
type diskFile struct{ *os.File }

func (f diskFile) Sync() error { return osfile.Datasync(f.File) }

// Close also unlocks what lockData has locked: a process that this one is just starting may
// still have a copy of the descriptor.
func (f diskFile) Close() error {
	_ = osfile.Unlock(f.File) // closing does it, too
	return f.File.Close()
}

// readCached fills b from offset off if that needs no disk access, and reports whether it did.
func readCached(f file, b []byte, off int64) bool {
	if f, ok := f.(diskFile); ok {
		return osfile.ReadCached(f.File, b, off)
	}
	return osfile.ReadFull(f, b, off) == nil // a test's file
}

// maxNumbered bounds the search for a free name.
const maxNumbered = 1 << 20

// createNumbered creates the first file path.suffixN that is not there yet.
func createNumbered(path, suffix string) (*os.File, error) {
	for i := range maxNumbered {
		f, err := osfile.CreateLike(fmt.Sprintf("%s.%s%d", path, suffix, i), os.O_RDWR|os.O_EXCL, path)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
	return nil, &storage.InvalidError{Op: "keep " + suffix, Reason: "too many files with this suffix exist"}
}

// offsetWriter writes a stretch of a file from a position on.
type offsetWriter struct {
	f   io.WriterAt
	off int64
	w   *bufio.Writer
}

func newOffsetWriter(f io.WriterAt) *offsetWriter {
	v := &offsetWriter{f: f}
	v.w = bufio.NewWriterSize(v, windowSize)
	return v
}

// Write is for the bufio.Writer only.
func (v *offsetWriter) Write(b []byte) (int, error) {
	n, err := v.f.WriteAt(b, v.off)
	v.off += int64(n)
	return n, err
}

// start begins a new stretch at off.
func (v *offsetWriter) start(off int64) *bufio.Writer {
	v.off = off
	v.w.Reset(v)
	return v.w
}

// dirOps is what a pack does with names. Tests put failing ones in its place.
type dirOps interface {
	// Create makes an empty file for reading and writing, over one that is there.
	Create(path string) (file, error)
	Remove(path string) error
	Link(old, new string) error
	Rename(old, new string) error
	// SyncDir makes the names in path's directory durable.
	SyncDir(path string) error
}

// osDir is the file system. What it makes is as the file at like.
type osDir struct{ like string }

func (d osDir) Create(path string) (file, error) {
	f, err := osfile.CreateLike(path, os.O_RDWR|os.O_TRUNC, d.like)
	if err != nil {
		return nil, err
	}
	return diskFile{f}, nil
}

func (osDir) Remove(path string) error { return os.Remove(path) }

func (osDir) Link(old, new string) error { return os.Link(old, new) }

func (osDir) Rename(old, new string) error { return os.Rename(old, new) }

func (osDir) SyncDir(path string) error { return osfile.SyncParent(path) }

func removeIfExists(dir dirOps, path string) error { return ignoreMissing(dir.Remove(path)) }

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func ignoreMissing(err error) error {
	if isMissing(err) {
		return nil
	}
	return err
}

// Permissions of what is new. What is made beside a data file gets those of that file.
const (
	privateFile = 0o600
	privateDir  = 0o700
)
