package filestorage

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Loads and iterations return when their context is done or the storage's read timeout expires, even if
// the disk hangs (rule D2). The file is never mapped into memory, because a page fault that hangs
// stops the garbage collector, and with it the whole process (rule D1).
//
// Writes, and the reads that belong to them, call the disk directly. Abandoning one would leave the
// file in an unknown state, so a mirror runs them on workers of its own.

const (
	// maxOptionalSize limits the record of an optional load, whose caller may only discard it.
	maxOptionalSize = 1 << 20
	// optionalWait bounds an optional load where the page cache cannot be read by itself.
	optionalWait = 100 * time.Millisecond
	// prefetchSize is the aligned block that a load brings into the page cache. Objects that are used
	// together were often written together.
	prefetchSize = 128 << 10
)

// ReadAt reads a record or its metadata. It implements io.ReaderAt.
func (v *view) ReadAt(b []byte, off int64) (int, error) {
	if v.ctx == nil {
		return v.src.ReadAt(b, off)
	}
	cached, err := false, errors.ErrUnsupported
	if v.src.cache != nil {
		cached, err = v.src.cache.Read(b, off)
	}
	if cached {
		return len(b), nil
	}
	return v.s.readDisk(v.ctx, v.src, b, off, err == nil)
}

// readDisk reads what was not available from the page cache. missing is false if the cache was not asked.
func (s *Storage) readDisk(ctx context.Context, src *source, b []byte, off int64, missing bool) (int, error) {
	optional := loadhint.IsOptional(ctx)
	switch {
	case optional && missing:
		size := len(b)
		s.disk.Try(func() { src.prefetch(off, size) })
		return 0, loadhint.ErrWouldWait
	case optional:
		soon, cancel := context.WithTimeout(ctx, optionalWait)
		defer cancel()
		n, err := s.disk.ReadAt(soon, 0, src, b, off)
		if errors.Is(err, context.DeadlineExceeded) {
			err = loadhint.ErrWouldWait
		}
		return n, err
	case missing:
		return s.disk.ReadAt(ctx, s.readTimeout(), prefetcher{src}, b, off)
	}
	return s.disk.ReadAt(ctx, s.readTimeout(), src, b, off)
}

// prefetcher reads a source, and brings the surrounding blocks into the page cache.
type prefetcher struct{ src *source }

func (p prefetcher) ReadAt(b []byte, off int64) (int, error) {
	p.src.prefetch(off, len(b))
	return p.src.ReadAt(b, off)
}

func (src *source) prefetch(off int64, n int) {
	if f, ok := src.file.(diskFile); ok {
		from, to := off/prefetchSize, (off+int64(n))/prefetchSize+1
		osfile.Prefetch(f.File, from*prefetchSize, (to-from)*prefetchSize)
	}
}

// scanner returns the reader for an iteration over src. It does not try the page cache first,
// because a sequential read starts the kernel's read-ahead, which can block.
func (s *Storage) scanner(ctx context.Context, src *source) io.ReaderAt {
	if s.readOnly { // not a backend, so there is no other replica to continue with
		return reportingFile{deadline.ProgressOf(ctx), src.file}
	}
	return guardedFile{ctx, s, src.file}
}

// reportingFile reports each read as progress, as a guard does.
type reportingFile struct {
	progress *deadline.Progress
	f        io.ReaderAt
}

func (r reportingFile) ReadAt(b []byte, off int64) (int, error) {
	defer r.progress.Report(0)
	return r.f.ReadAt(b, off)
}

type guardedFile struct {
	ctx context.Context
	s   *Storage
	f   io.ReaderAt
}

func (g guardedFile) ReadAt(b []byte, off int64) (int, error) {
	return g.s.disk.ReadAt(g.ctx, g.s.readTimeout(), g.f, b, off)
}
