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

// errPutOut says that a vote needed the place of the blob.
var errPutOut = errors.New("server has no space for the blob")

// maxChunks is how many pieces are on their way: others' calls come behind them.
const maxChunks = 4

// early is the place for a blob that the server has, and no transaction.
type early struct {
	mu sync.Mutex // guards what follows; never held while something is waited for
	of *takenBlob // nil: it is free
}

// takenBlob is a blob that was sent before its transaction.
type takenBlob struct {
	s     *Storage
	c     *conn
	blob  storage.NewBlob
	begun bool // the server has something of it; guarded by early.mu
	whole bool // it has all; likewise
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
	b := &takenBlob{s: s, c: c, blob: blobs[len(blobs)-1]}
	if !s.early.take(b) {
		return all, nil
	}
	if err = b.begin(ctx); err == nil {
		err = b.send(ctx)
	}
	if err != nil {
		if _, none := raised(err, zeowire.ClassAssertionError); none {
			c.dropsBlobs.Store(true)
			s.early.leave(b)
			return all, nil
		}
		b.Release()
		return nil, err
	}
	all[len(blobs)-1] = b
	return all, nil
}

// take tells whether b has got the place.
func (e *early) take(b *takenBlob) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.of != nil {
		return false
	}
	e.of = b
	return true
}

// leave gives the place back, if b has it.
func (e *early) leave(b *takenBlob) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.of == b {
		e.of = nil
	}
}

// post sends something of b, which must have the place still.
func (b *takenBlob) post(fill func(*zeowire.Writer) error, calls ...*call) error {
	e := &b.s.early
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.of != b {
		return errPutOut
	}
	b.begun = true
	return b.c.post(fill, calls...)
}

// begin tells the server that a blob comes.
func (b *takenBlob) begin(ctx context.Context) error {
	if err := b.s.lock(ctx); err != nil {
		return err
	}
	defer func() { <-b.s.commit }()
	id := b.c.ids.Add(1)
	return b.post(func(w *zeowire.Writer) error {
		return firstError(w, message(zeowire.StoreBlobStart), emptyBegin(id), message(zeowire.TPCAbort, zeowire.Int(id)))
	})
}

// send sends the bytes.
func (b *takenBlob) send(ctx context.Context) error {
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
	e := &b.s.early
	e.mu.Lock()
	defer e.mu.Unlock()
	b.whole = true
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
func (b *takenBlob) Open(context.Context) (io.ReadCloser, error) {
	return &takenReader{b.blob.Reader(), b}, nil
}

// takenReader reads a blob, unless a transaction of the storage knows it.
type takenReader struct {
	io.Reader
	of *takenBlob
}

// Close implements io.Closer.
func (*takenReader) Close() error { return nil }

// Release implements storage.TakenBlob. If no transaction has got the blob the server drops
// it.
func (b *takenBlob) Release() {
	e := &b.s.early
	e.mu.Lock()
	mine, begun := e.of == b, b.begun
	e.mu.Unlock()
	if !mine {
		return
	}
	if !begun || !b.c.spawn(func() {
		defer e.leave(b)
		select {
		case b.s.commit <- struct{}{}:
			_ = b.post(b.c.drop) // else a vote has done it
			e.leave(b)           // first, or the next vote drops it again
			<-b.s.commit
		case <-b.c.done: // a vote that has the slot may wait for a new connection, which waits for this
		}
	}) {
		e.leave(b)
	}
}

// drop has the server drop the blob that it has. The commit slot is held, and no transaction has begun.
// The end of the blob asks for an answer, for which nobody waits: a released server that has forgotten
// the blob would close the connection else.
func (c *conn) drop(w *zeowire.Writer) error {
	id := c.ids.Add(1)
	end := zeowire.Call(zeowire.IntID(c.ids.Add(1)), zeowire.StoreBlobEnd,
		zeowire.OID(0), zeowire.TID(0), zeowire.Bytes([]byte("none")), zeowire.Int(id))
	return firstError(w, emptyBegin(id), func(w *zeowire.Writer) error { return w.Message(end) },
		message(zeowire.TPCAbort, zeowire.Int(id)))
}

// claimed is the place for a blob while a vote has it.
type claimed struct {
	early *early // nil: it needs none
	of    *takenBlob
	has   bool // the server has the first blob, and was not told yet whose it is
}

// claim makes room for the blobs of a vote. It is followed by leave.
func (t *txn) claim(blobs []*op) (c claimed, err error) {
	if len(blobs) == 0 || t.s.shared != nil {
		return c, nil
	}
	e := &t.s.early
	e.mu.Lock()
	defer e.mu.Unlock()
	c.early = e
	if before := e.of; before != nil && before.c == t.c {
		if before.whole && before == blobs[0].taken {
			c.of, c.has = before, true
			return c, nil
		}
		if before.begun {
			if err := t.c.post(t.c.drop); err != nil {
				return c, err
			}
		}
	}
	c.of = &takenBlob{s: t.s}
	e.of = c.of
	return c, nil
}

// leave gives the place back, unless the blob there is still nobody's.
func (c *claimed) leave() {
	if c.early != nil && !c.has {
		c.early.leave(c.of)
	}
}

// message is a step that writes a call without an answer.
func message(name string, args ...zeowire.Value) func(*zeowire.Writer) error {
	return func(w *zeowire.Writer) error { return w.Message(zeowire.AsyncCall(name, args...)) }
}

func emptyBegin(id int64) func(*zeowire.Writer) error {
	return message(zeowire.TPCBegin, zeowire.Int(id), zeowire.Bytes(nil), zeowire.Bytes(nil), zeowire.Dict(), zeowire.None(), zeowire.Text(" "))
}
