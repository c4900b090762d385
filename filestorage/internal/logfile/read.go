package logfile

import (
	"context"
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// Loads and iterations return when their context is done or the storage's read timeout expires, even if
// the disk hangs (rule D2). The file is never mapped into memory, because a page fault that hangs
// stops the garbage collector, and with it the whole process (rule D1).
//
// Writes, and the reads that belong to them, call the disk directly. Abandoning one would leave the
// file in an unknown state, so a mirror runs them on workers of its own.

const (
	// optionalWait bounds an optional load where the page cache cannot be read by itself.
	optionalWait = 100 * time.Millisecond
	// PrefetchSize is the aligned block that a load brings into the page cache. Objects that are used
	// together were often written together.
	PrefetchSize = 128 << 10
)

// ReadAt reads directly, and cannot be abandoned. It implements [io.ReaderAt].
func (f *File) ReadAt(b []byte, off int64) (int, error) {
	return f.ReadDirectly(context.Background(), b, off)
}

func (f *File) readDirectly(_ context.Context, b []byte, off int64) (int, error) {
	return f.raw.ReadAt(b, off)
}

// ReadDirectly is ReadAt with a context, which applies only to a repair.
func (f *File) ReadDirectly(ctx context.Context, b []byte, off int64) (int, error) {
	return f.readChecked(ctx, (*File).readDirectly, b, off, 0)
}

// Raw is ReadAt without checks, for a caller that compares the bytes with what it knows.
func (f *File) Raw() io.ReaderAt { return rawReader{f} }

type rawReader struct{ f *File }

func (r rawReader) ReadAt(b []byte, off int64) (int, error) { return r.f.raw.ReadAt(b, off) }

// Load is ReadAt for a random read that can be abandoned. If ctx marks it as optional, it returns
// [loadhint.ErrWouldWait] instead of waiting for the disk.
func (f *File) Load(ctx context.Context, b []byte, off int64) (int, error) {
	return f.readChecked(ctx, (*File).load, b, off, 0)
}

func (f *File) load(ctx context.Context, b []byte, off int64) (int, error) {
	cached, err := false, errors.ErrUnsupported
	if f.cache != nil {
		cached, err = f.cache.Read(b, off)
	}
	if cached {
		return len(b), nil
	}
	return f.readDisk(ctx, b, off, err == nil)
}

// readDisk reads what was not available from the page cache. missing is false if the cache was not asked.
func (f *File) readDisk(ctx context.Context, b []byte, off int64, missing bool) (int, error) {
	l, optional := f.log, loadhint.IsOptional(ctx)
	if heal.IsForClient(ctx) {
		f.Turns.NoteClient()
	}
	switch {
	case optional && missing:
		size := len(b)
		l.disk.Try(func() { f.prefetchAround(off, size) })
		return 0, loadhint.ErrWouldWait
	case optional:
		soon, cancel := context.WithTimeout(ctx, optionalWait)
		defer cancel()
		n, err := l.disk.ReadAt(soon, 0, f.raw, b, off)
		if errors.Is(err, context.DeadlineExceeded) {
			err = loadhint.ErrWouldWait
		}
		return n, err
	case missing:
		return l.disk.ReadAt(ctx, l.timeout(), prefetcher{f}, b, off)
	}
	return l.disk.ReadAt(ctx, l.timeout(), f.raw, b, off)
}

// prefetcher reads a file, and brings the surrounding blocks into the page cache.
type prefetcher struct{ f *File }

func (p prefetcher) ReadAt(b []byte, off int64) (int, error) {
	p.f.prefetchAround(off, len(b))
	return p.f.raw.ReadAt(b, off)
}

func (f *File) prefetchAround(off int64, n int) {
	from, to := off/PrefetchSize, (off+int64(n))/PrefetchSize+1
	f.Prefetch(from*PrefetchSize, (to-from)*PrefetchSize)
}

// Prefetch asks the disk for n bytes at off. It may block.
func (f *File) Prefetch(off, n int64) {
	if f.disk != nil {
		osfile.Prefetch(f.disk, off, n)
	}
}

// Scanner returns the reader for an iteration. It does not try the page cache first, because a
// sequential read starts the kernel's read-ahead, which can block.
func (f *File) Scanner(ctx context.Context) io.ReaderAt { return reader{ctx, f, 0} }

// Unchecked is Scanner without checks.
func (f *File) Unchecked(ctx context.Context) io.ReaderAt { return reader{ctx, f, -1} }

type reader struct {
	ctx   context.Context
	f     *File
	depth int // see readChecked; negative if nothing is checked
}

func (r reader) ReadAt(b []byte, off int64) (int, error) {
	if r.depth < 0 {
		return r.f.scan(r.ctx, b, off)
	}
	return r.f.readChecked(r.ctx, (*File).scan, b, off, r.depth)
}

func (f *File) scan(ctx context.Context, b []byte, off int64) (int, error) {
	return f.guarded(ctx, f.raw, b, off)
}

// scanDisk is scan past the page cache.
func (f *File) scanDisk(ctx context.Context, b []byte, off int64) (int, error) {
	return f.guarded(ctx, f.uncached(), b, off)
}

// readCopies fills b from the disk, and returns the page cache's copy of it, or nil if there is none.
func (f *File) readCopies(ctx context.Context, b []byte, off int64) (cached []byte, err error) {
	if len(b) == 0 {
		return nil, nil
	}
	if n, failure := f.scanDisk(ctx, b, off); n < len(b) {
		clear(b)
		err = osfile.ShortRead(failure)
	}
	if !f.bypasses() || err != nil && !errors.Is(err, syscall.EIO) {
		return nil, err
	}
	cached = make([]byte, len(b))
	present, unsupported := f.cache.Read(cached, off)
	if unsupported != nil {
		present = osfile.ReadFull(f.Unchecked(ctx), cached, off) == nil
	}
	if !present {
		return nil, err
	}
	return cached, err
}

func (f *File) guarded(ctx context.Context, r io.ReaderAt, b []byte, off int64) (int, error) {
	if f.log.readOnly { // not a backend, so there is no other replica to continue with
		defer deadline.Report(ctx)
		return r.ReadAt(b, off)
	}
	return f.log.disk.ReadAt(ctx, f.log.timeout(), r, b, off)
}

// Readable is like Unchecked, but returns zeros for the blocks that fail with EIO.
func (f *File) Readable(ctx context.Context) io.ReaderAt { return readable{f.Unchecked(ctx)} }

type readable struct{ r io.ReaderAt }

func (r readable) ReadAt(b []byte, off int64) (int, error) {
	n, err := r.r.ReadAt(b, off)
	if !errors.Is(err, syscall.EIO) {
		return n, err
	}
	for n < len(b) {
		at := off + int64(n)
		part := b[n:min(int64(len(b)), blockStart(at)+BlockSize-off)]
		if got, err := r.r.ReadAt(part, at); errors.Is(err, syscall.EIO) {
			clear(part)
		} else if err != nil {
			return n + got, err
		}
		n += len(part)
	}
	return n, nil
}
