package raidstorage

import (
	"context"
	"errors"
	"io"
	"sync"
)

// sharedBlob is a blob as its reader has it, whichever backend it comes from. Where one cannot read on, as a
// disk has a bad spot, the next one does: who reads may be half through, and a ZEO client cannot begin again.
type sharedBlob struct {
	ctx    context.Context
	from   *session
	others []*session // not tried yet
	oid    OID
	tid    TID
	passed int64 // bytes that were read

	mu     sync.Mutex // guards the fields below: Close may come while somebody reads
	blob   io.ReadCloser
	closed bool
}

func (b *sharedBlob) now() (blob io.ReadCloser, closed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.blob, b.closed
}

// Read implements io.Reader.
func (b *sharedBlob) Read(p []byte) (int, error) {
	blob, _ := b.now()
	n, err := blob.Read(p)
	b.passed += int64(n)
	if err == nil || errors.Is(err, io.EOF) || b.ctx.Err() != nil {
		return n, err
	}
	if _, closed := b.now(); closed {
		return n, err
	}
	b.from.b.loadErrors.Add(1)
	b.from.m.cfg.Logger.Warn("blob read failed midway", "backend", b.from.b.cfg.Name, "oid", b.oid, "tid", b.tid, "err", err)
	switch {
	case !b.next():
		return n, err
	case n > 0:
		return n, nil
	}
	return b.Read(p)
}

// next goes on with another backend.
func (b *sharedBlob) next() bool {
	for len(b.others) > 0 {
		s := b.others[0]
		b.others = b.others[1:]
		blob, err := openBlob(b.ctx, s, b.oid, b.tid)
		if err != nil {
			continue
		}
		if _, err := io.CopyN(io.Discard, blob, b.passed); err != nil {
			_ = blob.Close() // it was read only
			continue
		}
		return b.goOn(s, blob)
	}
	return false
}

// goOn has blob, of s, read from now on, unless nobody wants more.
func (b *sharedBlob) goOn(s *session, blob io.ReadCloser) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		_ = blob.Close() // it was read only
		return false
	}
	_ = b.blob.Close() // likewise
	b.blob, b.from = blob, s
	return true
}

// Close implements io.Closer.
func (b *sharedBlob) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	return b.blob.Close()
}

func openBlob(ctx context.Context, s *session, oid OID, tid TID) (io.ReadCloser, error) {
	blobs, err := Can[BlobLoader](s.storage)
	if err != nil {
		return nil, err
	}
	return blobs.OpenBlob(ctx, oid, tid)
}
