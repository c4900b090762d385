// Package logfile makes every read, write, truncation, sync and replacement of a Data.fs. Of the
// format, it knows only the magic, and where a transaction has its status.
//
// It keeps a sum of each block that it writes (sums.go), and checks and repairs the blocks that it reads (check.go).
//
// A [Log] stands for the path, and a [File] for one of the files that have had it: a pack writes a
// [Replacement], and readers finish on the file on which they began.
//
// Any goroutine may read. The caller serializes the changes of a file, except that [File.Finish] and the
// syncs may overlap the appending and truncating of later transactions.
package logfile

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

// Log is the path of a data file, with its disk and its open files.
type Log struct {
	FS vfs.FS // tests replace it
	// ReadAt, which only tests set, replaces the system call for the files that are opened afterwards.
	ReadAt func(*os.File, []byte, int64) (int, error)
	// ReadErrors, which may be nil, receives each read that the disk fails.
	ReadErrors *vfs.ReadErrors
	// Disks, which may be nil, lets jobs take turns with the clients of the files that are opened afterwards.
	Disks *turns.Disks

	path     string
	realPath string
	readOnly bool
	disk     *diskguard.Guard
	timeout  func() time.Duration // of a guarded read; 0 if there is none
	lock     *os.File             // see Lock
	spare    spareSpace

	switching chan struct{} // lock held while a replacement takes the path; acquired before mu

	closers sync.WaitGroup // see File.Unpin; added to with mu held, until Close

	mu      sync.Mutex // guards the fields below, and the pins of the files; never held across I/O
	current *File
	open    map[*File]struct{} // nil after Close
}

// New returns the log at path, without opening it. timeout limits the reads that can be abandoned.
func New(path string, readOnly bool, timeout func() time.Duration) *Log {
	return &Log{
		FS: vfs.OS(path), path: path, realPath: path, readOnly: readOnly, disk: diskguard.New(path), timeout: timeout,
		switching: make(chan struct{}, 1), open: make(map[*File]struct{}),
	}
}

// RealPath returns the path with a symbolic link resolved. A replacement goes there, and so keeps the link.
func (l *Log) RealPath() string { return l.realPath }

// OpenOptions configures [Log.Open].
type OpenOptions struct {
	Create fs.FileMode             // the permissions of a new file, or 0 if the file must exist
	Wrap   func(vfs.File) vfs.File // for tests; may be nil
}

// Open opens the file at the path, and returns it with its size. A writable file is locked.
func (l *Log) Open(opts OpenOptions) (*File, int64, error) {
	flags := os.O_RDWR
	if l.readOnly {
		flags = os.O_RDONLY
	} else if opts.Create != 0 {
		flags |= os.O_CREATE
	}
	f, err := os.OpenFile(l.path, flags, opts.Create)
	if err != nil {
		return nil, 0, err
	}
	var raw vfs.File = vfs.DiskFile{File: f}
	if opts.Wrap != nil {
		raw = opts.Wrap(raw)
	}
	if !l.readOnly {
		if err := lockData(f); err != nil {
			return nil, 0, errors.Join(err, raw.Close())
		}
	}
	info, err := f.Stat()
	if err != nil {
		return nil, 0, errors.Join(err, raw.Close())
	}
	file, realPath := l.newFile(raw, info.Size(), new(sums)), osfile.RealPath(l.path)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.current == nil {
		l.current, l.realPath = file, realPath
	}
	return file, info.Size(), nil
}

// SetCurrent records that f has taken the path. A read-only log needs that after another process's pack.
func (l *Log) SetCurrent(f *File) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current = f
}

// Interrupt makes the guarded reads return [storage.ErrClosed], including those that wait. It may be
// called once.
func (l *Log) Interrupt() { l.disk.Stop() }

// Wait waits for the reads in progress, including abandoned ones. No new read may begin.
func (l *Log) Wait() {
	l.mu.Lock()
	files := slices.Collect(maps.Keys(l.open))
	l.mu.Unlock()
	for _, f := range files {
		f.wait()
	}
	l.disk.Wait()
}

// Close closes all files, even pinned ones, and releases the lock. They must no longer be in use.
func (l *Log) Close() error {
	l.mu.Lock()
	files := l.open
	l.open = nil
	l.mu.Unlock()
	var errs []error
	for f := range files {
		errs = append(errs, f.close())
	}
	l.closers.Wait()
	if l.spare.f != nil {
		_ = l.spare.f.Close() // it has no content
	}
	if l.lock != nil {
		errs = append(errs, vfs.DiskFile{File: l.lock}.Close())
	}
	return errors.Join(errs...)
}

// AtPath reports whether the path still refers to the current file.
func (l *Log) AtPath(ctx context.Context) (bool, error) {
	if named, err := l.currentAtPath(); named || err != nil {
		return named, err
	}
	select { // a replacement may be taking the path
	case l.switching <- struct{}{}:
		defer func() { <-l.switching }()
		return l.currentAtPath()
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

func (l *Log) currentAtPath() (bool, error) {
	l.mu.Lock()
	f := l.current
	f.pins++
	l.mu.Unlock()
	defer f.Unpin()
	if f.disk == nil {
		return true, nil
	}
	open := f.identity.Load()
	if open == nil {
		info, err := f.Stat()
		if err != nil {
			return false, err
		}
		open = &info
		f.identity.Store(open)
	}
	there, err := os.Stat(l.path)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && os.SameFile(*open, there), err
}

// Probe reads the first n bytes past the page cache, and checks that the file system is writable.
func (l *Log) Probe(n int) ([]byte, error) {
	b, err := osfile.ReadUncached(l.path, n)
	if err == nil {
		err = l.ProbeWritable()
	} else if osfile.IsBadSector(err) {
		l.mu.Lock()
		f := l.current
		l.mu.Unlock()
		f.readFailed(0, n, n <= BlockSize)
	}
	return b, err
}

// ProbeWritable is the second part of Probe.
func (l *Log) ProbeWritable() error {
	if !l.readOnly && osfile.OnReadOnlyDisk(l.path) {
		return &fs.PathError{Op: "check", Path: l.path, Err: syscall.EROFS}
	}
	return nil
}

// ShareIfUnlinked returns the current file if it has no name left, so that the caller can save it. The
// file stays open until release is called, even after Close.
func (l *Log) ShareIfUnlinked() (_ *os.File, release func()) {
	l.mu.Lock()
	f := l.current
	shared := f.disk != nil && l.open != nil
	if shared {
		f.sharers.Add(1)
	}
	l.mu.Unlock()
	if !shared {
		return nil, nil
	}
	release = func() { _ = f.release() }
	if info, err := f.Stat(); err == nil && osfile.IsUnlinked(info) {
		return f.disk, release
	}
	release()
	return nil, nil
}
