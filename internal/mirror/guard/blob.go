package guard

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.BlobLoader = (*Storage)(nil)

// OpenBlob implements [storage.BlobLoader]. The timeout applies to the call, and to each read of the blob.
func (s *Storage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	loader, err := storage.Can[storage.BlobLoader](s.r.raw)
	if err != nil {
		return nil, err
	}
	return s.openBlob(ctx, request{oid: oid, tid: serial}, func(ctx context.Context) (io.ReadCloser, error) {
		return loader.OpenBlob(ctx, oid, serial)
	})
}

// openBlob calls open with a context that lasts until the blob is closed, because its reads may depend on it.
func (s *Storage) openBlob(ctx context.Context, req request, open func(context.Context) (io.ReadCloser, error)) (io.ReadCloser, error) {
	policy := s.patientPolicy()
	if s.purpose == Serve || s.purpose == Confirm { // a download reports its progress, and there is another backend
		policy.Remote = nil
	}
	st := s.newStream(ctx, OpBlob, policy)
	st.watchdog.Arm()
	b, err := await(st.ctx, s.r, OpBlob, func(ctx context.Context) (*blob, error) {
		raw, err := open(ctx)
		if err != nil {
			return nil, err
		}
		return &blob{stream: st, raw: raw, seeker: readers.NewSeeker(raw)}, nil
	}, func(late *blob) { _ = late.raw.Close() }) // it was not read
	st.watchdog.Disarm()
	if err = s.judgeRequest(ctx, OpBlob, req, st.watchdog.Explain(err)); err != nil {
		st.watchdog.Stop()
		return nil, err
	}
	_, plainFile := b.raw.(*os.File) // its reads have no timeout
	_, preloaded := b.raw.(readers.Preloaded)
	b.prompt = preloaded || s.r.can.Prompt && !plainFile
	return b, nil
}

// blob is an open blob of a backend. Close may be called during a Read.
type blob struct {
	*stream
	raw     io.ReadCloser
	seeker  readers.Seeker // of raw
	prompt  bool
	closed  atomic.Bool
	running atomic.Int32 // reads in other goroutines
	buf     []byte       // for reads that may be abandoned
	hung    error        // of such a read, which may still use buf
}

// maxBlobRead limits the buffer of a blob.
const maxBlobRead = 256 << 10

// Read implements [io.Reader].
func (b *blob) Read(p []byte) (n int, err error) {
	switch {
	case b.closed.Load():
		return 0, fs.ErrClosed
	case b.hung != nil:
		return 0, b.hung
	}
	b.watchdog.Arm()
	if b.prompt {
		n, err = b.raw.Read(p)
	} else {
		n, err = b.readAbandonable(p)
	}
	b.watchdog.Disarm()
	switch {
	case err == nil:
		return n, nil
	case isEnd(err):
		b.s.r.history.succeeded(OpBlob)
		return n, err
	case b.closed.Load():
		return n, fs.ErrClosed
	}
	err = b.judge(err)
	if b.running.Load() > 0 {
		b.hung = err
	}
	return n, err
}

// TrySeek serves [readers.Seek]. Only a call that hangs counts against the backend.
func (b *blob) TrySeek(offset int64, whence int) (int64, error) {
	switch {
	case b.hung != nil:
		return 0, errors.ErrUnsupported
	case b.prompt:
		return b.seeker.TrySeek(offset, whence)
	}
	ctx, cancel := b.waitContext()
	defer cancel()
	b.watchdog.Arm()
	pos, err := abandonable(ctx, b.s.r, OpBlob, func(context.Context) (int64, error) {
		if pos, err := b.seeker.TrySeek(offset, whence); err == nil {
			return pos, nil
		}
		return 0, errors.ErrUnsupported
	}, nil)
	b.watchdog.Disarm()
	if err != nil && err != errors.ErrUnsupported && !b.closed.Load() { // the position is unknown
		b.hung = b.judge(err)
	}
	return pos, err
}

// DownloadedSize serves [readers.DownloadedSize].
func (b *blob) DownloadedSize() int64 { return readers.DownloadedSize(b.raw) }

// isEnd reports whether err follows the last byte of a blob. Damage is no failure: the backend has tried the other copies.
func isEnd(err error) bool { return err == io.EOF || heal.DamageOf(err) != nil }

func (b *blob) readAbandonable(p []byte) (int, error) {
	ctx, cancel := b.waitContext()
	defer cancel()
	if size := min(len(p), maxBlobRead); cap(b.buf) < size {
		b.buf = make([]byte, size)
	}
	buf := b.buf[:min(len(p), cap(b.buf))]
	b.running.Add(1)
	n, err := abandonable(ctx, b.s.r, OpBlob, func(context.Context) (int, error) {
		defer b.running.Add(-1)
		return b.raw.Read(buf)
	}, nil)
	return copy(p, buf[:n]), err
}

// waitContext returns the context that limits a wait for the blob. A blob outlives the context that has opened it.
func (b *blob) waitContext() (context.Context, context.CancelFunc) {
	if b.caller.Err() == nil {
		return b.ctx, func() {}
	}
	return deadline.WithTimeout(context.WithoutCancel(b.caller), b.s.r.owner.Timeouts().Read)
}

// Close implements [io.Closer]. The blob was only read, so the caller neither needs the result nor waits long for it.
func (b *blob) Close() error {
	if b.closed.Swap(true) {
		return nil
	}
	b.watchdog.Stop()
	if b.prompt {
		_ = b.raw.Close()
	} else {
		_, _ = abandonable(b.ctx, b.s.r, OpBlob, func(context.Context) (none struct{}, _ error) { return none, b.raw.Close() }, nil)
	}
	return nil
}

// Resuming returns a reader of first that continues with another copy of the blob after a failure, such as a bad
// sector. The reader may be halfway through, and a ZEO client cannot start over. next receives the failure, and
// opens the next copy. It returns nil if there is none.
func Resuming(first io.ReadCloser, next func(failure error) io.ReadCloser) io.ReadCloser {
	return &resuming{blob: first, next: next}
}

type resuming struct {
	next   func(error) io.ReadCloser
	offset int64 // of the next byte
	seeks  bool  // TrySeek has been asked to move

	mu     sync.Mutex // guards the fields below, because Close may race with Read
	blob   io.ReadCloser
	closed bool
}

func (b *resuming) current() (blob io.ReadCloser, closed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.blob, b.closed
}

// Read implements [io.Reader].
func (b *resuming) Read(p []byte) (int, error) {
	for {
		blob, _ := b.current()
		n, err := blob.Read(p)
		b.offset += int64(n)
		if err == nil || isEnd(err) || !b.resume(err) {
			return n, err
		}
		if n > 0 {
			return n, nil
		}
	}
}

// TrySeek serves [readers.Seek].
func (b *resuming) TrySeek(offset int64, whence int) (int64, error) {
	if readers.IsQuery(offset, whence) {
		return b.offset, nil
	}
	b.seeks = true
	blob, _ := b.current()
	pos, err := readers.Seek(blob, offset, whence)
	if err == nil {
		b.offset = pos
	}
	return pos, err
}

// DownloadedSize serves [readers.DownloadedSize].
func (b *resuming) DownloadedSize() int64 {
	blob, _ := b.current()
	return readers.DownloadedSize(blob)
}

// resume reopens the blob at the current offset, and reports whether it has succeeded.
func (b *resuming) resume(failure error) bool {
	for {
		if _, closed := b.current(); closed {
			return false
		}
		blob := b.next(failure)
		if blob == nil {
			return false
		}
		if failure = b.skip(blob); failure == nil {
			return b.switchTo(blob)
		}
		_ = blob.Close() // it was only read
	}
}

// skip moves another copy to the current offset. Only a caller that seeks relies on the Seek of a backend's reader, which
// may have inherited it from the file that it decodes.
func (b *resuming) skip(blob io.Reader) error {
	if b.seeks {
		return readers.Skip(blob, b.offset)
	}
	_, err := io.CopyN(io.Discard, blob, b.offset)
	return err
}

// switchTo continues with blob. It returns false if b has been closed.
func (b *resuming) switchTo(blob io.ReadCloser) bool {
	b.mu.Lock()
	unused, open := blob, !b.closed
	if open {
		unused, b.blob = b.blob, blob
	}
	b.mu.Unlock()
	_ = unused.Close() // it was only read
	return open
}

// Close implements [io.Closer].
func (b *resuming) Close() error {
	b.mu.Lock()
	b.closed = true
	blob := b.blob
	b.mu.Unlock()
	return blob.Close()
}
