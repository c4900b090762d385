package diskguard

import (
	"context"
	"io"
	"sync"
	"time"
)

// maxTransfer limits one read or write, so that a timeout measures a stall and not a size.
const maxTransfer = 1 << 20

// buffers recycles the memory of reads and writes. An abandoned call keeps its buffer, so no call
// uses the caller's. The zero value is ready to use.
type buffers struct{ pool sync.Pool }

func (b *buffers) get(size int) *[]byte {
	if buf, ok := b.pool.Get().(*[]byte); ok && len(*buf) >= size {
		return buf
	}
	return new(make([]byte, size))
}

// transferred is the result of a read or write, which may have both a count and an error.
type transferred struct {
	n   int
	err error
}

// Read makes one call of read under g, as [Call] does, and copies the result to p.
func (g *Guard) Read(ctx context.Context, timeout time.Duration, p []byte, read func([]byte) (int, error)) (int, error) {
	size := min(len(p), maxTransfer)
	buf := g.buffers.get(size)
	t, err := Call(ctx, g, timeout, func() (t transferred, _ error) {
		t.n, t.err = read((*buf)[:size])
		return t, nil
	}, nil)
	if err != nil {
		return 0, err
	}
	copy(p, (*buf)[:t.n])
	g.buffers.pool.Put(buf)
	return t.n, t.err
}

// ReadAt is r.ReadAt under g.
func (g *Guard) ReadAt(ctx context.Context, timeout time.Duration, r io.ReaderAt, p []byte, off int64) (n int, err error) {
	for n < len(p) && err == nil {
		at, more := off+int64(n), 0
		more, err = g.Read(ctx, timeout, p[n:], func(b []byte) (int, error) { return r.ReadAt(b, at) })
		n += more
	}
	return n, err
}

// WriteAt is w.WriteAt under g. An abandoned write may still take effect.
func (g *Guard) WriteAt(ctx context.Context, timeout time.Duration, w io.WriterAt, p []byte, off int64) (n int, _ error) {
	for n < len(p) {
		buf, at := g.buffers.get(min(len(p)-n, maxTransfer)), off+int64(n)
		part := (*buf)[:copy(*buf, p[n:])]
		t, err := Call(ctx, g, timeout, func() (t transferred, _ error) {
			t.n, t.err = w.WriteAt(part, at)
			return t, nil
		}, nil)
		if err != nil {
			return n, err
		}
		g.buffers.pool.Put(buf)
		n += t.n
		if t.err != nil {
			return n, t.err
		}
	}
	return n, nil
}

// Reader returns a reader whose calls of r run under g. It fails for good once a read has been abandoned.
// Closing it closes r.
func (g *Guard) Reader(ctx context.Context, timeout time.Duration, r io.ReadCloser) io.ReadCloser {
	return &reader{ctx: ctx, g: g, timeout: timeout, r: r}
}

type reader struct {
	ctx     context.Context
	g       *Guard
	timeout time.Duration
	r       io.ReadCloser
	err     error // the position of r is unknown after an abandoned read
}

// Read implements io.Reader.
func (r *reader) Read(p []byte) (n int, _ error) {
	if r.err == nil {
		n, r.err = r.g.Read(r.ctx, r.timeout, p, r.r.Read)
	}
	return n, r.err
}

// Close implements io.Closer.
func (r *reader) Close() error { return r.g.Release(r.r.Close) }
