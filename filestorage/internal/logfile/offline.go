package logfile

import (
	"errors"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Reader reads a data file that no storage serves, for tools that must see it as it is.
type Reader struct {
	f    *os.File
	info fs.FileInfo
}

// OpenReader opens the file at path.
func OpenReader(path string) (*Reader, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	info, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &Reader{f, info}, nil
}

// Name returns the path.
func (r *Reader) Name() string { return r.f.Name() }

// Info describes the file as it was when it was opened.
func (r *Reader) Info() fs.FileInfo { return r.info }

// ReadAt implements [io.ReaderAt].
func (r *Reader) ReadAt(b []byte, off int64) (int, error) { return r.f.ReadAt(b, off) }

// Direct returns a reader that bypasses the page cache. The caller closes it before r.
func (r *Reader) Direct() *osfile.Direct { return osfile.NewDirect(r.f) }

// ExcludeWriters locks the file until Close, or returns a [*LockedError].
func (r *Reader) ExcludeWriters() error { return lockData(r.f) }

// Close closes the file.
func (r *Reader) Close() error { return vfs.DiskFile{File: r.f}.Close() }
