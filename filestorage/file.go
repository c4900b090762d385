package filestorage

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// file is an open data file. Tests substitute implementations that inject faults.
type file interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
	// Sync makes the file's data and length durable.
	Sync() error
	Close() error
}

// diskFile is an *os.File whose Sync uses fdatasync.
type diskFile struct{ *os.File }

func (f diskFile) Sync() error { return osfile.Datasync(f.File) }

// Close also releases the lock of lockData explicitly, because a child process that is being
// started may hold a copy of the descriptor.
func (f diskFile) Close() error {
	_ = osfile.Unlock(f.File) // closing normally releases it too
	return f.File.Close()
}

// maxNumbered bounds the search for a free name.
const maxNumbered = 1 << 20

// createNumbered creates the first file path.suffixN that does not exist yet.
func createNumbered(path, suffix string) (*os.File, error) {
	for i := range maxNumbered {
		f, err := osfile.CreateLike(fmt.Sprintf("%s.%s%d", path, suffix, i), os.O_RDWR|os.O_EXCL, path)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
	return nil, &storage.InvalidError{Op: "keep " + suffix, Reason: "too many files with this suffix exist"}
}

// pacedFile fsyncs after every syncEvery bytes, so that a large file does not end with one long fsync,
// behind which those of commits would queue.
type pacedFile struct {
	file
	unsynced int
}

func (f *pacedFile) WriteAt(b []byte, off int64) (int, error) {
	n, err := f.file.WriteAt(b, off)
	if f.unsynced += n; err == nil && f.unsynced >= syncEvery {
		f.unsynced, err = 0, f.Sync()
	}
	return n, err
}

// offsetWriter writes sequentially to a file through a reusable buffer.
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

// Write is called only by the bufio.Writer.
func (v *offsetWriter) Write(b []byte) (int, error) {
	n, err := v.f.WriteAt(b, v.off)
	v.off += int64(n)
	return n, err
}

// start returns the buffered writer, reset to offset off.
func (v *offsetWriter) start(off int64) *bufio.Writer {
	v.off = off
	v.w.Reset(v)
	return v.w
}

// dirOps holds the directory operations of packs and index saves. Tests substitute implementations
// that inject faults.
type dirOps interface {
	// Create creates or truncates a file for reading and writing.
	Create(path string) (file, error)
	Remove(path string) error
	Link(old, new string) error
	Rename(old, new string) error
	// SyncDir fsyncs the directory that contains path.
	SyncDir(path string) error
}

// osDir is the real file system. New files get the owner and permissions of the file at like.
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

// Default permissions. Files next to an existing data file inherit its permissions instead.
const privateFile = 0o600
