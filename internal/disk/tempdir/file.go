package tempdir

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

// File is a temporary file whose calls fail with a [*diskguard.HungError] if its disk hangs. Its
// contents are undefined after a failed write.
type File struct {
	// WriteTimeout bounds each write.
	WriteTimeout time.Duration

	file *os.File
	disk *disk
	end  int64 // the offset of the next Write
}

// Name returns the path that the file was opened with.
func (f *File) Name() string { return f.file.Name() }

// Write appends to what earlier calls of Write have written. It is not safe for concurrent use.
func (f *File) Write(p []byte) (int, error) {
	n, err := f.WriteAt(p, f.end)
	f.end += int64(n)
	return n, err
}

// WriteAt implements [io.WriterAt].
func (f *File) WriteAt(p []byte, off int64) (int, error) {
	return f.disk.writes.WriteAt(context.Background(), f.WriteTimeout, f.file, p, off)
}

// ReadAt implements [io.ReaderAt].
func (f *File) ReadAt(p []byte, off int64) (int, error) {
	return f.disk.reads.ReadAt(context.Background(), timeout, f.file, p, off)
}

// Reader returns a reader of the file, which closes the file when it is closed.
func (f *File) Reader() io.ReadCloser {
	return f.disk.reads.Reader(context.Background(), timeout, f.file)
}

// Unlink removes the file's name, so that a crash leaves nothing behind.
func (f *File) Unlink() error {
	return f.disk.names.Do(context.Background(), timeout, func() error { return os.Remove(f.Name()) })
}

// Seal closes a file that will be read by its name. Unlike Close, it waits for the result, which on a
// network file system includes that of the writes. After an error, the caller must call Discard.
func (f *File) Seal() error {
	return f.disk.writes.Do(context.Background(), f.WriteTimeout, f.file.Close)
}

// Close closes the file, in the background if its disk hangs.
func (f *File) Close() error { return f.disk.strictest().Release(f.file.Close) }

// Discard closes and removes the file, in the background if its disk hangs.
func (f *File) Discard() {
	_ = f.disk.strictest().Release(func() error { return errors.Join(f.file.Close(), os.Remove(f.Name())) }) // either may have been done
}

// Call runs fn, a brief operation on the file at path, as [diskguard.Call] does.
func Call[T any](d *Disks, path string, fn func() (T, error), discard func(T)) (T, error) {
	return diskguard.Call(context.Background(), d.of(filepath.Dir(path)).reads, timeout, fn, discard)
}

// Optional is like [Call] for an operation that the caller can do without. It waits only for
// [diskguard.OptionalTimeout].
func Optional[T any](d *Disks, path string, fn func() (T, error)) (T, error) {
	return diskguard.Call(context.Background(), d.of(path).reads, diskguard.OptionalTimeout, fn, nil)
}

// Open opens the file at path for reading.
func (d *Disks) Open(path string) (*File, error) {
	f, err := Call(d, path, func() (*os.File, error) { return portablefs.Open(path) }, func(late *os.File) { _ = late.Close() })
	if err != nil {
		return nil, err
	}
	return &File{file: f, disk: d.of(filepath.Dir(path))}, nil
}

// ReadAt calls r, which reads the file at path, like [File.ReadAt].
func (d *Disks) ReadAt(path string, r io.ReaderAt, p []byte, off int64) (int, error) {
	return d.of(filepath.Dir(path)).reads.ReadAt(context.Background(), timeout, r, p, off)
}

// Remove removes files, in the background if their disk hangs. It waits once for each directory.
func (d *Disks) Remove(paths ...string) error {
	byDir := make(map[string][]string)
	for _, path := range paths {
		byDir[filepath.Dir(path)] = append(byDir[filepath.Dir(path)], path)
	}
	var all error
	for dir, paths := range byDir {
		all = errors.Join(all, d.of(dir).strictest().Release(func() (err error) {
			for _, path := range paths {
				err = errors.Join(err, os.Remove(path))
			}
			return err
		}))
	}
	return all
}
