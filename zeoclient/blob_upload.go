package zeoclient

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The bytes of a blob need no transaction in ZEO's protocol: only storeBlobEnd, which follows
// them, names one. So a blob is sent before the vote, in pieces of which few are on their way, and
// others commit on the same connection meanwhile. A server has room for one blob of each
// connection. Of a transaction with several it is the first that the vote would send; the
// others come with the vote.
//
//	storeBlobStart            and an empty transaction, which shows whether the server keeps a
//	                          blob over the beginning of one: released versions of ours do not
//	storeBlobChunk ...        with answers: a piece that is missing must not go unnoticed
//	tpc_begin, storeBlobEnd   of the transaction that votes
//
// Nobody waits for somebody else's blob: while one is ahead others come with their votes, and a vote
// with blobs has the server drop the one that is ahead.

// errUploadEvicted says that a vote needed the place of the blob.
var errUploadEvicted = errors.New("server has no space for the blob")

// maxChunks is how many pieces are on their way: others' calls come behind them.
const maxChunks = 4

// uploadSlot is the place for a blob that the server has, and no transaction.
type uploadSlot struct {
	mu    sync.Mutex   // guards what follows; never held while something is waited for
	owner *earlyUpload // nil: it is free
}

// earlyUpload is a blob that was sent before its transaction.
type earlyUpload struct {
	s        *Storage
	c        *conn
	blob     storage.NewBlob
	begun    bool // the server has something of it; guarded by early.mu
	complete bool // it has all; likewise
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

// acquire tells whether b has got the place.
func (e *uploadSlot) acquire(b *earlyUpload) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owner != nil {
		return false
	}
	e.owner = b
	return true
}

// release gives the place back, if b has it.
func (e *uploadSlot) release(b *earlyUpload) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.owner == b {
		e.owner = nil
	}
}

// post sends something of b, which must have the place still.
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

// begin tells the server that a blob comes.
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

// send sends the bytes.
func (b *earlyUpload) send(ctx context.Context) error {
	chunk, bytes := make([]byte, blobChunk), b.blob.Reader()
	var sent []*call
	for more := true; more || len(sent) > 0; {
		if !more || len(sent) == maxChunks {
			if err := b.c.wait(ctx, sent[0]); err != nil {
				return err
			}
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

// readFull is io.ReadFull for a reader whose io.ErrUnexpectedEOF is an error: it returns io.EOF with
// the last bytes.
func readFull(r io.Reader, p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var more int
		more, err = r.Read(p[n:])
		n += more
	}
	return n, err
}

// Open implements storage.TakenBlob.
func (b *earlyUpload) Open(context.Context) (io.ReadCloser, error) {
	return &earlyUploadReader{b.blob.Reader(), b}, nil
}

// earlyUploadReader reads a blob, unless a transaction of the storage knows it.
type earlyUploadReader struct {
	io.Reader
	upload *earlyUpload
}

// Close implements io.Closer.
func (*earlyUploadReader) Close() error { return nil }

// Release implements storage.TakenBlob. If no transaction has got the blob the server drops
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
			_ = b.post(b.c.dropUpload) // else a vote has done it
			e.release(b)               // first, or the next vote drops it again
			<-b.s.commit
		case <-b.c.done: // a vote that has the slot may wait for a new connection, which waits for this
		}
	}) {
		e.release(b)
	}
}

// dropUpload has the server drop the blob that it has. The commit slot is held, and no transaction has begun.
// The end of the blob asks for an answer, for which nobody waits: a released server that has forgotten
// the blob would close the connection else.
func (c *conn) dropUpload(w *zeowire.Writer) error {
	id := c.ids.Add(1)
	end := zeowire.Call(zeowire.IntID(c.ids.Add(1)), zeowire.StoreBlobEnd,
		zeowire.OID(0), zeowire.TID(0), zeowire.Bytes([]byte("none")), zeowire.Int(id))
	return encodeAll(w, emptyBegin(id), func(w *zeowire.Writer) error { return w.Message(end) },
		asyncCall(zeowire.TPCAbort, zeowire.Int(id)))
}

// uploadClaim is the place for a blob while a vote has it.
type uploadClaim struct {
	slot    *uploadSlot // nil: it needs none
	upload  *earlyUpload
	pending bool // the server has the first blob, and was not told yet whose it is
}

// claimUploadSlot makes room for the blobs of a vote. It is followed by leave.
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

// release gives the place back, unless the blob there is still nobody's.
func (c *uploadClaim) release() {
	if c.slot != nil && !c.pending {
		c.slot.release(c.upload)
	}
}

// upload sends a record with its blob. Once begun it must be ended, whatever happens:
// the server waits for the end, also of a transaction that is aborted then.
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

// endBlob gives the transaction the blob that was sent last.
func (t *txn) endBlob(o *op) error {
	return t.c.post(asyncCall(zeowire.StoreBlobEnd, zeowire.OID(o.oid), zeowire.TID(o.tid), zeowire.Bytes(o.data), zeowire.Int(t.id)))
}

func (t *txn) uploadChunks(ctx context.Context, o *op) error {
	var content io.Reader
	if o.upload != nil {
		content = o.upload.blob.Reader()
	} else {
		content = io.NewSectionReader(o.blob, 0, 1<<62)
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
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
