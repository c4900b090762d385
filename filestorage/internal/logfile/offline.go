package logfile

import (
	"errors"
	"hash/crc32"
	"io/fs"
	"math"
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

// Failing returns the offsets of the blocks in b that fail their sums. b holds the file's bytes from the block at start on.
func (f *File) Failing(b []byte, start int64) (offsets []int64) {
	for at := int64(0); at < int64(len(b)); at += BlockSize {
		if sum := f.sums.of(start + at); at+sum.n <= int64(len(b)) && !sum.matches(start+at, b[at:]) {
			offsets = append(offsets, start+at)
		}
	}
	return offsets
}

// DiffersInOneByte reports whether changing one byte would make b, the block at off, satisfy its sum. That also holds for
// one in 4,000 unrelated blocks.
func (f *File) DiffersInOneByte(b []byte, off int64) bool {
	sum := f.sums.of(off)
	difference := sum.crc ^ blockSum{}.extend(off, b[:sum.n]).crc
	for range sum.n { // a CRC is linear, so running it backwards leads to the wrong bits
		for range 8 {
			top := difference >> 31
			difference = (difference^top*crc32.Castagnoli)<<1 | top
		}
		if difference <= math.MaxUint8 {
			return true
		}
	}
	return false
}
