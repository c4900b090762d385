package remote

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// A leader fills a backend with opAppend, if the host offers capAppend (rule N3). The call is
// followed by a stream of bytes, in the payloads of callback results that the host does not ask for.
// Only TCP's flow control makes the leader wait. Numbers are varints, except for chunk lengths:
//
//	stream       transaction* 'E'
//	transaction  'T' last tid status user description extension record* ('C' | 'A')
//	record       'R' oid dataTID data | 'B' oid dataTID data chunk* 0
//	chunk        a length of four bytes, and that part of the blob
//
// Byte strings follow their length plus one, and 0 stands for nil. 'C' commits the transaction if
// the log ends at last (rule V7). 'A', or abortedBlob in place of a chunk, discards it. The host
// defers its fsyncs until 'E', and then sends the result. Meanwhile it sends an appendReport from
// time to time. It stops at the first error, so a stream that breaks anywhere leaves a prefix.
// append_saved.go has two more kinds of record, and damaged_blob.go another end of a blob.
const (
	opAppend  = "append"
	capAppend = "append"

	msgAppended = "appended" // carries an appendReport, and the weights of the transactions as a list

	tagTransaction = 'T'
	tagRecord      = 'R'
	tagBlob        = 'B'
	tagCommit      = 'C'
	tagAbort       = 'A'
	tagEnd         = 'E'
	abortedBlob    = 1<<32 - 1
)

// appendChunkSize is the size of a full payload.
const appendChunkSize = 128 << 10

// appendReport is the host's progress since its last report.
type appendReport struct {
	// Allowance is the extra time for the host's current step, less the time since that step began.
	Allowance time.Duration
}

// appendConn is a connection for opAppend, with its buffer.
type appendConn struct {
	*rpcConn
	sessionID string
	buf       []byte // not sent yet; a few numbers may exceed appendChunkSize
	saved     savedPage
}

// appendStream implements logcopy.Stream. Each Flush ends a call, and the next Append begins one.
type appendStream struct {
	client   *client
	op       string // opAppend or opAppendBytes
	applied  func(weight int64)
	progress atomic.Pointer[deadline.Progress] // of the latest Append or Flush
	err      error                             // permanent

	conn     *appendConn // nil between calls
	receiver sync.WaitGroup
	pages    chan message // of the type msgSaved; closed when the receiver stops
	ended    atomic.Bool  // the receiver has stopped, or is about to
	result   error        // set by the receiver
}

var _ logcopy.Streamer = (*client)(nil)

// NewStream implements logcopy.Streamer.
func (c *client) NewStream(applied func(weight int64)) logcopy.Stream {
	if !c.offer.Load().has(capAppend) {
		return nil
	}
	return &appendStream{client: c, op: opAppend, applied: applied}
}

// begin starts a call, unless one is in progress.
func (s *appendStream) begin(ctx context.Context, first storage.Meta) error {
	if s.conn != nil {
		return nil
	}
	c := s.client
	if err := c.announcePython2(ctx, first); err != nil {
		return err
	}
	conn, err := withCall(ctx, c, c.appendConn)
	if err != nil {
		return err
	}
	if err := c.beginCall(ctx); err != nil {
		conn.abort()
		return err
	}
	s.conn, s.pages = conn, make(chan message, 1)
	s.ended.Store(false)
	s.receiver.Go(func() {
		defer c.calls.Done()
		defer close(s.pages)
		defer context.AfterFunc(c.ctx, conn.abort)()
		s.result = s.receive(conn)
		s.ended.Store(true)
		if s.result != nil {
			conn.abort() // releases a blocked sender
		}
	})
	return s.send(ctx, message{Op: s.op})
}

// appendConn returns the connection of the previous call, or a new one.
func (c *client) appendConn(ctx context.Context) (*appendConn, error) {
	id := c.offer.Load().sessionID
	if conn := c.appending.Swap(nil); conn != nil {
		if conn.sessionID == id {
			return conn, nil
		}
		conn.abort()
	}
	conn, err := c.dialRPC(ctx, capAppend)
	if err != nil {
		return nil, err
	}
	conn.out.Reset(conn.Conn) // without ioTimeout: a write waits for the host's disk, which the caller's deadline judges
	return &appendConn{rpcConn: conn, sessionID: id, buf: make([]byte, 0, appendChunkSize+64)}, nil
}

// keepAppendConn keeps conn for the next call, and closes the connection that it replaces. conn may
// be nil.
func (c *client) keepAppendConn(conn *appendConn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.appending.Swap(conn); old != nil {
		old.abort()
	}
	if c.closed && conn != nil {
		conn.abort()
	}
}

// receive passes the host's reports on, and returns the result of the call.
func (s *appendStream) receive(conn *appendConn) error {
	for {
		m, err := conn.receive()
		var report appendReport
		switch {
		case err != nil:
			return &noResponseError{err}
		case m.Op == msgResult:
			return m.Error.decode()
		case m.Op == msgSaved && len(s.pages) == 0:
			s.pages <- m
		case m.Op == msgAppended && m.decode(&report) == nil:
			s.progress.Load().Report(report.Allowance)
			for _, weight := range m.list(0) {
				s.applied(int64(weight))
			}
		}
	}
}

// send writes m. A write cannot be taken back, so the stream fails if ctx ends meanwhile.
func (s *appendStream) send(ctx context.Context, m message) error {
	stop := context.AfterFunc(ctx, s.conn.abort)
	if err := s.conn.send(m); !stop() || err != nil {
		return s.fail(ctx)
	}
	return nil
}

// fail ends a call whose connection has failed or whose result has arrived early.
func (s *appendStream) fail(ctx context.Context) error {
	s.conn.abort()
	s.receiver.Wait()
	switch s.err = s.result; {
	case s.client.ctx.Err() != nil:
		s.err = storage.ErrClosed
	case ctx.Err() != nil:
		s.err = &noResponseError{ctx.Err()}
	case s.err == nil:
		s.err = &noResponseError{io.ErrUnexpectedEOF}
	}
	return s.client.closeIfUnknown(s.err)
}

// reserve sends the buffer unless it has room for n more bytes.
func (s *appendStream) reserve(ctx context.Context, n int) error {
	buf := s.conn.buf
	if len(buf)+n <= appendChunkSize {
		return nil
	}
	s.conn.buf = buf[:0]
	return s.send(ctx, message{Op: msgCallbackResult, Size: len(buf), payload: buf})
}

// put adds a tag, numbers and byte strings to the stream.
func (s *appendStream) put(ctx context.Context, tag byte, numbers []uint64, strings ...[]byte) error {
	c := s.conn
	if err := s.reserve(ctx, 1+binary.MaxVarintLen64*len(numbers)); err != nil {
		return err
	}
	c.buf = append(c.buf, tag)
	for _, n := range numbers {
		c.buf = binary.AppendUvarint(c.buf, n)
	}
	for _, b := range strings {
		if b == nil {
			c.buf = append(c.buf, 0)
			continue
		}
		c.buf = binary.AppendUvarint(c.buf, uint64(len(b))+1)
		if err := s.putBytes(ctx, b); err != nil {
			return err
		}
	}
	return nil
}

func (s *appendStream) putBytes(ctx context.Context, b []byte) error {
	for c := s.conn; len(b) > 0; {
		if err := s.reserve(ctx, 1); err != nil {
			return err
		}
		n := min(len(b), appendChunkSize-len(c.buf))
		c.buf, b = append(c.buf, b[:n]...), b[n:]
	}
	return nil
}

// Append implements logcopy.Stream.
func (s *appendStream) Append(ctx context.Context, txn *storage.Transaction, last storage.TID) error {
	if s.err != nil {
		return s.err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	s.progress.Store(deadline.ProgressOf(ctx))
	if err := s.begin(ctx, txn.Meta); err != nil {
		return err
	}
	if s.ended.Load() {
		return s.fail(ctx)
	}
	numbers := []uint64{uint64(last), uint64(txn.TID), uint64(txn.Status)}
	if err := s.put(ctx, tagTransaction, numbers, txn.User, txn.Description, txn.Extension); err != nil {
		return err
	}
	for rec, err := range txn.Records {
		if err == nil && rec.TID != txn.TID {
			err = &storage.InvalidError{Op: "restore", Reason: "the record's tid does not match the transaction"}
		}
		if err != nil {
			s.conn.buf = append(s.conn.buf, tagAbort)
		} else {
			err = s.putRecord(ctx, rec)
		}
		if s.err != nil {
			return s.err
		} else if err != nil {
			return fmt.Errorf("copy %v: %w", txn.TID, err)
		}
	}
	return s.put(ctx, tagCommit, nil)
}

// putRecord adds rec to the stream. A record whose blob is lost is sent without it (rule V9). If the
// blob cannot be read, the transaction is aborted.
func (s *appendStream) putRecord(ctx context.Context, rec storage.Record) error {
	numbers := []uint64{uint64(rec.OID), uint64(rec.DataTID)}
	if rec.OpenBlob == nil {
		return s.put(ctx, tagRecord, numbers, rec.Data)
	}
	if ctx = s.client.forCopy(ctx); s.hostHas(ctx, rec) {
		return s.put(ctx, tagSaved, numbers, rec.Data)
	} else if s.err != nil {
		return s.err
	}
	blob, err := rec.OpenBlob(ctx)
	if errtype.Is[*storage.NotFoundError](err) {
		return s.put(ctx, tagRecord, numbers, rec.Data)
	} else if err != nil {
		s.conn.buf = append(s.conn.buf, tagAbort)
		return fmt.Errorf("open the blob of object %v: %w", rec.OID, err)
	}
	if err = s.put(ctx, tagBlob, numbers, rec.Data); err == nil {
		err = s.putChunks(ctx, blob)
	}
	trailer, err := blobTrailer(ctx, err)
	if err = errors.Join(err, blob.Close()); err != nil {
		s.conn.buf = binary.BigEndian.AppendUint32(s.conn.buf, abortedBlob)
		return fmt.Errorf("read the blob of object %v: %w", rec.OID, err)
	}
	return s.putBytes(ctx, trailer)
}

// putChunks reads blob into the stream.
func (s *appendStream) putChunks(ctx context.Context, blob io.Reader) error {
	const header, minChunk = 4, 32 << 10
	for ctx.Err() == nil {
		if err := s.reserve(ctx, header+minChunk); err != nil {
			return err
		}
		buf := s.conn.buf
		n, err := blob.Read(buf[len(buf)+header : appendChunkSize])
		if n > 0 {
			s.conn.buf = binary.BigEndian.AppendUint32(buf, uint32(n))[:len(buf)+header+n]
		}
		if err == io.EOF { // a wrapped one is a lost connection
			return nil
		} else if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// Flush implements logcopy.Stream.
func (s *appendStream) Flush(ctx context.Context) error {
	if s.err != nil || s.conn == nil {
		return s.err
	}
	s.progress.Store(deadline.ProgressOf(ctx))
	if s.ended.Load() {
		return s.fail(ctx)
	}
	s.conn.buf = append(s.conn.buf, tagEnd)
	if err := s.reserve(ctx, appendChunkSize); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, s.conn.abort)
	s.receiver.Wait()
	if !stop() || s.result != nil {
		return s.fail(ctx)
	}
	s.client.keepAppendConn(s.conn)
	s.conn = nil
	// This reply follows the invalidations of the stream, so the cache is then up to date.
	_, s.err = s.client.zeo.Load().LastTID(ctx)
	return s.err
}
