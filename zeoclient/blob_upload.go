package zeoclient

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// In the ZEO protocol only storeBlobEnd names a transaction; the chunks before it do not. A blob
// can therefore be uploaded early, before the vote, while other transactions commit on the same
// connection. The server holds one upload per connection. If a transaction has several blobs, the
// one that its vote would send first is uploaded early, and the others follow with the vote.
//
//	storeBlobStart           followed by an empty transaction, to detect servers that drop
//	                         an upload at tpc_begin, as earlier versions of zeoserver do
//	storeBlobChunk ...       with replies, so that a lost chunk is noticed
//	tpc_begin, storeBlobEnd  sent by the vote
//
// No transaction waits for another's upload. While the slot is taken, further blobs are sent with
// their votes, and such a vote makes the server drop the early upload.

// errUploadEvicted means that a vote has taken the upload slot.
var errUploadEvicted = errors.New("server has no space for the blob")

// maxChunks limits the unacknowledged chunks, because other calls queue behind them.
const maxChunks = 4

// uploadSlot represents the one upload that the server holds outside a transaction.
type uploadSlot struct {
	mu    sync.Mutex   // guards owner; never held while blocking
	owner *earlyUpload // nil if the slot is free
}

// earlyUpload is a blob that is sent before its transaction.
type earlyUpload struct {
	s        *Storage
	c        *conn
	blob     storage.NewBlob
	begun    bool // the server has part of it; guarded by uploadSlot.mu
	complete bool // the server has all of it; guarded by uploadSlot.mu
}

// TakeBlobs implements [storage.BlobTaker].
func (s *Storage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	all := make([]storage.TakenBlob, len(blobs))
	if len(blobs) == 0 {
		return all, nil
	}
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if s.shared != nil || c.readOnly || c.dropsBlobs.Load() {
		return all, nil
	}
	b := &earlyUpload{s: s, c: c, blob: blobs[len(blobs)-1]}
	if !s.uploadSlot.acquire(b) {
		return all, nil
	}
	if err = b.begin(ctx); err == nil {
		err = b.send(ctx)
	}
	if err != nil {
		if _, none := asException(err, zeowire.ClassAssertionError); none {
			c.dropsBlobs.Store(true)
			s.uploadSlot.release(b)
			return all, nil
		}
		b.Release()
		return nil, err
	}
	all[len(blobs)-1] = b
	return all, nil
}

// acquire gives the slot to b if it is free, and reports whether it was.
func (e *uploadSlot) acquire(b *earlyUpload) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owner != nil {
		return false
	}
	e.owner = b
	return true
}

// release frees the slot if b owns it.
func (e *uploadSlot) release(b *earlyUpload) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owner == b {
		e.owner = nil
	}
}

// post sends messages of the upload, unless b has lost the slot.
func (b *earlyUpload) post(fill func(*zeowire.Writer) error, calls ...*call) error {
	e := &b.s.uploadSlot
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owner != b {
		return errUploadEvicted
	}
	b.begun = true
	return b.c.post(fill, calls...)
}

// begin announces the upload.
func (b *earlyUpload) begin(ctx context.Context) error {
	if err := b.s.lock(ctx); err != nil {
		return err
	}
	defer func() { <-b.s.commit }()
	id := b.c.ids.Add(1)
	return b.post(func(w *zeowire.Writer) error {
		return encodeAll(w, asyncCall(zeowire.StoreBlobStart), emptyBegin(id), asyncCall(zeowire.TPCAbort, zeowire.Int(id)))
	})
}

// send uploads the content.
func (b *earlyUpload) send(ctx context.Context) error {
	chunk, bytes := make([]byte, blobChunk), b.blob.Reader()
	var sent []*call
	for more := true; more || len(sent) > 0; {
		if !more || len(sent) == maxChunks {
			if err := b.c.wait(ctx, sent[0]); err != nil {
				return err
			}
			deadline.Report(ctx)
			sent = sent[1:]
			continue
		}
		n, err := readFull(bytes, chunk)
		if more = err == nil; !more && err != io.EOF {
			return err
		}
		k := b.c.newCall(zeowire.StoreBlobChunk, nil)
		if err := b.post(func(w *zeowire.Writer) error {
			return k.encode(w, zeowire.Bytes(chunk[:n]))
		}, k); err != nil {
			return err
		}
		sent = append(sent, k)
	}
	e := &b.s.uploadSlot
	e.mu.Lock()
	defer e.mu.Unlock()
	b.complete = true
	return nil
}

// readFull is like io.ReadFull, but returns io.EOF with the last bytes, so that an
// io.ErrUnexpectedEOF from r is not mistaken for the end.
func readFull(r io.Reader, p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = r.Read(p[n:])
		n += more
	}
	return n, err
}

// Open implements [storage.TakenBlob].
func (b *earlyUpload) Open(context.Context) (io.ReadCloser, error) {
	return &earlyUploadReader{b.blob.Reader(), b}, nil
}

// earlyUploadReader reads the blob. A transaction of the same Storage recognizes the type and uses
// the upload instead.
type earlyUploadReader struct {
	io.Reader
	upload *earlyUpload
}

// Close implements io.Closer.
func (*earlyUploadReader) Close() error { return nil }

// Release implements [storage.TakenBlob]. The server drops the upload unless a transaction has used
// it.
func (b *earlyUpload) Release() {
	e := &b.s.uploadSlot
	e.mu.Lock()
	mine, begun := e.owner == b, b.begun
	e.mu.Unlock()
	if !mine {
		return
	}
	if !begun || !b.c.spawn(func() {
		defer e.release(b)
		select {
		case b.s.commit <- struct{}{}:
			_ = b.post(b.c.dropUpload) // fails if a vote has dropped it already
			e.release(b)               // before unlocking, or the next vote drops it again
			<-b.s.commit
		case <-b.c.done: // a vote that holds the slot may be waiting for a reconnect, which waits for this goroutine
		}
	}) {
		e.release(b)
	}
}

// dropUpload writes the messages that make the server discard its upload. The caller holds the
// commit slot and has not begun a transaction. storeBlobEnd is sent as a synchronous call whose
// reply is ignored, because an older server that has forgotten the upload would close the
// connection on an asynchronous one.
func (c *conn) dropUpload(w *zeowire.Writer) error {
	id := c.ids.Add(1)
	end := zeowire.Call(zeowire.IntID(c.ids.Add(1)), zeowire.StoreBlobEnd,
		zeowire.OID(0), zeowire.TID(0), zeowire.Bytes([]byte("none")), zeowire.Int(id))
	return encodeAll(w, emptyBegin(id), func(w *zeowire.Writer) error { return w.Message(end) },
		asyncCall(zeowire.TPCAbort, zeowire.Int(id)))
}

// uploadClaim is a vote's hold on the upload slot.
type uploadClaim struct {
	slot    *uploadSlot // nil if the vote needs none
	upload  *earlyUpload
	pending bool // the first blob is uploaded, but storeBlobEnd has not been sent
}

// claimUploadSlot takes the upload slot for the blobs of a vote, and evicts any other upload. The
// caller must release the claim.
func (t *txn) claimUploadSlot(blobs []*op) (c uploadClaim, err error) {
	if len(blobs) == 0 || t.s.shared != nil {
		return c, nil
	}
	e := &t.s.uploadSlot
	e.mu.Lock()
	defer e.mu.Unlock()
	c.slot = e
	if before := e.owner; before != nil && before.c == t.c {
		if before.complete && before == blobs[0].upload {
			c.upload, c.pending = before, true
			return c, nil
		}
		if before.begun {
			if err := t.c.post(t.c.dropUpload); err != nil {
				return c, err
			}
		}
	}
	c.upload = &earlyUpload{s: t.s}
	e.owner = c.upload
	return c, nil
}

// release frees the slot, unless the upload is still pending.
func (c *uploadClaim) release() {
	if c.slot != nil && !c.pending {
		c.slot.release(c.upload)
	}
}

// upload sends a record with its blob. An upload that has begun is always ended, because the server
// waits for the end even if the transaction is then aborted.
func (t *txn) upload(ctx context.Context, o *op) error {
	if t.s.shared != nil {
		return t.storeSharedBlob(ctx, o)
	}
	if err := t.c.send(ctx, asyncCall(zeowire.StoreBlobStart)); err != nil {
		return err
	}
	broken := t.uploadChunks(ctx, o)
	err := t.endBlob(o)
	if broken != nil {
		return broken
	}
	return err
}

// endBlob assigns the last upload to the transaction.
func (t *txn) endBlob(o *op) error {
	return t.c.post(asyncCall(zeowire.StoreBlobEnd, zeowire.OID(o.oid), zeowire.TID(o.tid), zeowire.Bytes(o.data), zeowire.Int(t.id)))
}

func (t *txn) uploadChunks(ctx context.Context, o *op) error {
	var content io.Reader
	if o.upload != nil {
		content = o.upload.blob.Reader()
	} else {
		content = &readers.Spooled{Bytes: o.blob.bytes}
	}
	chunk := make([]byte, blobChunk)
	for {
		n, err := readFull(content, chunk)
		if n > 0 {
			if err := t.c.send(ctx, func(w *zeowire.Writer) error {
				return w.Message(zeowire.AsyncCall(zeowire.StoreBlobChunk, zeowire.Bytes(chunk[:n])))
			}); err != nil {
				return err
			}
			deadline.Report(ctx) // the queue is limited, so this ends if the server does not read
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
