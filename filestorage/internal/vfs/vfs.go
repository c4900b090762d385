// Package vfs is the file system as the parts of a FileStorage use it. Tests substitute implementations
// that inject faults.
package vfs

import (
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

// File is an open file.
type File interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
	// Sync makes the file's data and length durable.
	Sync() error
	Close() error
}

// DiskFile is a file of the operating system.
type DiskFile struct{ *os.File }

// Sync uses fdatasync.
func (f DiskFile) Sync() error { return osfile.Datasync(f.File) }

// Close also releases the file's lock explicitly, because a child process that is being started may
// hold a copy of the descriptor.
func (f DiskFile) Close() error {
	_ = osfile.Unlock(f.File) // closing normally releases it too
	return f.File.Close()
}

// FS holds the directory operations.
type FS interface {
	// Create creates or truncates a file for reading and writing.
	Create(path string) (File, error)
	Remove(path string) error
	Link(old, new string) error
	Rename(old, new string) error
	// SyncDir fsyncs the directory that contains path.
	SyncDir(path string) error
}

// OS returns the real file system. New files get the owner and permissions of the file at like.
func OS(like string) FS { return osFS{like} }

type osFS struct{ like string }

func (d osFS) Create(path string) (File, error) {
	f, err := osfile.CreateLike(path, os.O_RDWR|os.O_TRUNC, d.like)
	if err != nil {
		return nil, err
	}
	return DiskFile{f}, nil
}

func (osFS) Remove(path string) error     { return os.Remove(path) }
func (osFS) Link(old, new string) error   { return os.Link(old, new) }
func (osFS) Rename(old, new string) error { return os.Rename(old, new) }
func (osFS) SyncDir(path string) error    { return osfile.SyncParent(path) }

// RemoveIfExists removes path unless it is missing.
func RemoveIfExists(dir FS, path string) error {
	if err := dir.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// SyncEvery is the most that the writer of a large file leaves unsynced. A commit's fsync may have to
// wait for that much.
const SyncEvery = 8 << 20

// WriteFileInTurns creates the file at path with what fill writes and, if sync is set, fsyncs it. It works for the job
// of ctx. disk, which may be nil, is the one that path is on.
func WriteFileInTurns(ctx context.Context, disk *turns.Disk, dir FS, path string, sync bool, fill func(io.Writer) error) error {
	f, err := dir.Create(path)
	if err != nil {
		return err
	}
	if sync {
		f = &pacedFile{File: f, ctx: ctx, disk: disk}
	}
	w := bufio.NewWriterSize(io.NewOffsetWriter(f, 0), 64<<10)
	if err = fill(w); err == nil {
		err = w.Flush()
	}
	if err == nil && sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// pacedFile fsyncs after every SyncEvery bytes.
type pacedFile struct {
	File
	ctx      context.Context
	disk     *turns.Disk
	unsynced int
}

func (f *pacedFile) WriteAt(b []byte, off int64) (int, error) {
	n, err := f.File.WriteAt(b, off)
	if file, ok := f.File.(DiskFile); ok && err == nil {
		err = f.disk.WriteOut(f.ctx, file.File, off, int64(n))
	}
	if f.unsynced += n; err == nil && f.unsynced >= SyncEvery {
		f.unsynced, err = 0, f.Sync()
	}
	return n, err
}
