package storage

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"math"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/readers"
)

// BlobReader reads a blob that [Tx.OpenBlob] has opened, and suits http.ServeContent. Its errors do not fail
// the transaction. It is not safe for concurrent use, except that Close may be called during another method.
//
// A file reads and checks only the blocks of 1 MiB that are asked for. A ZEO client downloads the whole blob once. If
// the reader of another storage is no [io.Seeker], the result is the same, but the bytes before a position are read
// and skipped, and moving backward opens the blob again.
type BlobReader interface {
	io.ReadSeekCloser
	// Size returns the length of the blob, and keeps the position. It reads the blob if the storage cannot seek.
	Size() (int64, error)
}

// blobReader implements BlobReader. It does not use its Tx, because http.ServeContent reads in another goroutine.
type blobReader struct {
	ctx    context.Context
	reopen func() (io.ReadCloser, error)
	seeker readers.Seeker // of source
	pos    int64          // of the caller
	at     int64          // of source, which follows pos at the next read
	size   int64          // -1 until it is known

	mu     sync.Mutex // guards changes of source against Close
	source io.ReadCloser
	closed bool
}

// newBlobReader returns a reader of source, the blob that loader has opened for a revision.
func newBlobReader(ctx context.Context, source io.ReadCloser, loader BlobLoader, oid OID, serial TID) *blobReader {
	reopen := func() (io.ReadCloser, error) {
		blob, err := loader.OpenBlob(ctx, oid, serial)
		if err != nil && isNotFound(err) {
			err = &rewordedError{
				fmt.Sprintf("the blob of object %v was removed while it was open", oid),
				&ReadConflictError{OID: oid, Read: serial},
			}
		}
		return blob, err
	}
	return &blobReader{ctx: ctx, reopen: reopen, seeker: readers.NewSeeker(source), size: -1, source: source}
}

// Read implements [io.Reader].
func (b *blobReader) Read(p []byte) (n int, err error) {
	if b.isClosed() {
		return 0, fs.ErrClosed
	}
	if b.size >= 0 && b.pos >= b.size {
		return 0, io.EOF
	}
	if err = b.moveTo(b.pos); err == nil {
		n, err = b.source.Read(p)
		b.pos += int64(n)
		b.at = b.pos
	}
	if err == io.EOF && b.pos < b.size {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// Seek implements [io.Seeker].
func (b *blobReader) Seek(offset int64, whence int) (int64, error) {
	if whence == io.SeekEnd {
		if _, err := b.Size(); err != nil {
			return 0, err
		}
	}
	pos, err := readers.Target(b.pos, b.size, offset, whence)
	if err != nil {
		return 0, &InvalidError{Op: "read blob", Reason: err.Error()}
	}
	b.pos = pos
	return pos, nil
}

// Size implements [BlobReader].
func (b *blobReader) Size() (int64, error) {
	if b.size >= 0 {
		return b.size, nil
	}
	if end, err := b.seeker.TrySeek(0, io.SeekEnd); err == nil {
		b.at = end
	} else if err := b.skipTo(math.MaxInt64); err != io.EOF {
		return 0, err
	}
	b.size = b.at
	return b.size, nil
}

// moveTo moves the source to pos. It may return [io.EOF] if the blob is shorter.
func (b *blobReader) moveTo(pos int64) error {
	if b.at == pos || b.trySeek(pos) {
		return nil
	}
	if b.at > pos {
		if err := b.restart(); err != nil || pos == 0 || b.trySeek(pos) {
			return err
		}
	}
	return b.skipTo(pos)
}

func (b *blobReader) trySeek(pos int64) bool {
	_, err := b.seeker.TrySeek(pos, io.SeekStart)
	if err == nil {
		b.at = pos
	}
	return err == nil
}

func (b *blobReader) skipTo(pos int64) error {
	n, err := io.CopyN(io.Discard, readers.WithContext(b.ctx, b.source), pos-b.at)
	b.at += n
	return err
}

// restart replaces the source with one that is at the start of the blob.
func (b *blobReader) restart() error {
	unused, err := b.reopen()
	if err != nil {
		return err
	}
	b.seeker = readers.NewSeeker(unused)
	b.mu.Lock()
	if b.closed {
		err = fs.ErrClosed
	} else {
		b.source, unused, b.at = unused, b.source, 0
	}
	b.mu.Unlock()
	_ = unused.Close() // it was only read
	return err
}

func (b *blobReader) isClosed() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.closed
}

// Close implements [io.Closer].
func (b *blobReader) Close() error {
	b.mu.Lock()
	source := b.source
	b.closed = true
	b.mu.Unlock()
	return source.Close()
}

// stagedBlob reads the blob that PutBlob has set. It fails if that is too short.
type stagedBlob struct{ readers.Spooled }

// Seek implements [io.Seeker].
func (b *stagedBlob) Seek(offset int64, whence int) (int64, error) {
	pos, err := readers.Target(b.Offset, b.Bytes.Size(), offset, whence)
	if err == nil {
		b.Offset = pos
	}
	return pos, err
}

// Read implements [io.Reader].
func (b *stagedBlob) Read(p []byte) (int, error) {
	if b.Offset > b.Bytes.Size() {
		return 0, io.EOF
	}
	return b.Spooled.Read(p)
}

// Size implements [BlobReader].
func (b *stagedBlob) Size() (int64, error) { return b.Bytes.Size(), nil }

// Close implements [io.Closer].
func (*stagedBlob) Close() error { return nil }
