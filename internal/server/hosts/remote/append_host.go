package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// reportInterval is how often a host reports appended transactions. Throttled commits wait for these
// reports (rule V5).
const reportInterval = 100 * time.Millisecond

// appendCall is the host's side of opAppend; see append.go. It writes through the session, so each
// transaction is fenced like any other (rule H3).
type appendCall struct {
	*rpcHandler
	ctx     context.Context
	payload []byte // what is left of the latest message
	whole   []byte // all of it, or nil if a byte string refers to it
	// shares lets byte strings refer to their message instead of being copied. It is off for metadata and
	// after a blob, where a few bytes would keep a whole message in memory.
	shares  bool
	oids    []storage.OID // of the current transaction
	err     error         // the first failure to read the stream
	aborted bool          // the leader has discarded the current transaction

	mu       sync.Mutex         // guards the fields below
	progress *deadline.Progress // of the current step
	weights  []storage.OID      // of the transactions that have not been reported
}

// appendLog executes opAppend.
func (h *rpcHandler) appendLog(req rpcRequest) error {
	if !h.session.pipelined {
		return &storage.UnsupportedError{Storage: h.session.Name(), Capability: capAppend}
	}
	a, _, end := h.beginAppend(req)
	defer end()
	w := logcopy.NewBatchWriter(h.session)
	err := a.appendAll(w)
	return cmp.Or(err, w.Flush(a.step()))
}

// beginAppend returns a call that reports its progress until end, and the context of its first step.
func (h *rpcHandler) beginAppend(req rpcRequest) (a *appendCall, ctx context.Context, end func()) {
	a = &appendCall{rpcHandler: h, ctx: req.ctx}
	ctx = a.step()
	over := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() { a.report(over) })
	return a, ctx, func() {
		close(over)
		reporter.Wait()
	}
}

// step returns the context for a transaction or the final flush. The allowance of a large
// transaction thus ends with it.
func (a *appendCall) step() (ctx context.Context) {
	a.mu.Lock()
	defer a.mu.Unlock()
	ctx, a.progress = deadline.WithProgress(a.ctx, 0)
	return ctx
}

// report sends the call's progress until over is closed. It is silent while the backend hangs.
func (a *appendCall) report(over <-chan struct{}) {
	ticker := time.NewTicker(reportInterval)
	defer ticker.Stop()
	for last := false; !last; {
		select {
		case <-ticker.C:
		case <-over:
			last = true
		}
		a.mu.Lock()
		weights, allowance := a.weights, a.progress.Remaining(0)
		a.weights = nil
		a.mu.Unlock()
		if len(weights) > 0 || !last && allowance > -heartbeatInterval {
			if m, err := newMessage(msgAppended, appendReport{allowance}, weights); err == nil {
				_ = a.send(m) // readLoop notices a broken connection
			}
		}
	}
}

// appendAll appends the transactions of the stream.
func (a *appendCall) appendAll(w *logcopy.Writer) error {
	for {
		if tag := a.tag(); tag == tagEnd {
			return nil
		} else if tag != tagTransaction {
			return a.malformed()
		}
		a.shares = false
		last := storage.TID(a.number())
		meta := storage.Meta{
			TID:         storage.TID(a.number()),
			Status:      storage.TxnStatus(a.number()),
			User:        a.bytes(),
			Description: a.bytes(),
			Extension:   a.bytes(),
		}
		if a.err != nil || meta.TID == 0 {
			return a.malformed()
		}
		a.aborted, a.shares, a.oids = false, true, a.oids[:0]
		ctx := a.step()
		staged, err := w.Stage(ctx, &storage.Transaction{Meta: meta, Records: func(yield func(storage.Record, error) bool) {
			a.records(meta.TID, yield)
		}})
		switch {
		case a.aborted:
			continue
		case err != nil:
			return err
		}
		inv := storage.Invalidation{TID: meta.TID, OIDs: slices.Clone(a.oids)}
		if err := w.Submit(ctx, staged, last, func(weight int64) { a.applied(inv, weight) }); err != nil {
			return err
		}
	}
}

// applied publishes a transaction that the backend has accepted.
func (a *appendCall) applied(inv storage.Invalidation, weight int64) {
	if notify := a.session.streamed.Load(); notify != nil {
		(*notify)(inv)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.weights = append(a.weights, storage.OID(weight))
}

// records yields the records of the current transaction, and adds their oids to a.oids.
func (a *appendCall) records(tid storage.TID, yield func(storage.Record, error) bool) {
	for {
		tag := a.tag()
		var rec storage.Record
		var blob *chunkReader
		var err error
		switch tag {
		case tagCommit:
			return
		case tagAbort:
			err = a.abortTransaction()
		case tagListSaved:
			if err = a.listSaved(tid); err == nil {
				continue
			}
		case tagRecord, tagBlob, tagSaved:
			rec = storage.Record{OID: storage.OID(a.number()), TID: tid, DataTID: storage.TID(a.number()), Data: a.bytes()}
			a.oids, err = append(a.oids, rec.OID), a.err
		default:
			err = a.malformed()
		}
		if tag == tagBlob {
			blob, a.shares = &chunkReader{call: a}, false
			rec.OpenBlob = blob.open
		} else if tag == tagSaved {
			rec.OpenBlob = a.saved.opener(rec.OID, rec.TID)
		}
		if !yield(rec, err) || err != nil {
			return
		}
		if blob != nil && !blob.complete { // the rest must not be taken for records
			_ = a.malformed()
		}
	}
}

// abortTransaction returns the error that discards the current transaction. Its type does not blame the
// backend.
func (a *appendCall) abortTransaction() error {
	a.aborted = true
	return &storage.InvalidError{Op: opAppend, Reason: "the leader could not read the transaction"}
}

// malformed ends the stream, and returns the first reason.
func (a *appendCall) malformed() error {
	if a.err == nil {
		a.err = &storage.InvalidError{Op: opAppend, Reason: "cannot decode the stream"}
	}
	return a.err
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// awaitPayload waits until a.payload is not empty.
func (a *appendCall) awaitPayload() error {
	for len(a.payload) == 0 {
		if len(a.whole) > 0 {
			a.recycle(a.whole)
			a.whole = nil
		}
		select {
		case req := <-a.calls:
			if req.Op != msgCallbackResult {
				return &storage.InvalidError{Op: opAppend, Reason: fmt.Sprintf("unexpected message %.40q", req.Op)}
			}
			a.payload, a.whole = req.payload, req.payload
			a.progress.Report(0) // only this goroutine changes the field
		case <-a.ctx.Done():
			return a.ctx.Err()
		case <-a.session.ctx.Done():
			return a.session.revoked()
		}
	}
	return nil
}

// ReadByte implements io.ByteReader for the stream.
func (a *appendCall) ReadByte() (byte, error) {
	if err := a.awaitPayload(); err != nil {
		return 0, err
	}
	c := a.payload[0]
	a.payload = a.payload[1:]
	return c, nil
}

// Read implements io.Reader for the stream.
func (a *appendCall) Read(p []byte) (int, error) {
	if err := a.awaitPayload(); err != nil {
		return 0, err
	}
	n := copy(p, a.payload)
	a.payload = a.payload[n:]
	return n, nil
}

// tag, number and bytes read a part of the stream. They return zero values once a.err is set.

func (a *appendCall) tag() (tag byte) {
	if a.err == nil {
		tag, a.err = a.ReadByte()
	}
	return tag
}

func (a *appendCall) number() (n uint64) {
	if a.err != nil {
		return 0
	}
	if n, size := binary.Uvarint(a.payload); size > 0 {
		a.payload = a.payload[size:]
		return n
	}
	n, a.err = binary.ReadUvarint(a)
	return n
}

func (a *appendCall) bytes() (b []byte) {
	const maxTrusted = 1 << 20
	n := a.number()
	if a.err != nil || n == 0 {
		return nil
	}
	switch n--; {
	case n > maxPayload:
		a.err = &storage.InvalidError{Op: opAppend, Reason: fmt.Sprintf("a record exceeds %d bytes", maxPayload)}
		return nil
	case n > maxTrusted:
		var data bytes.Buffer // grows with the data, not with the claimed size
		_, a.err = io.CopyN(&data, a, int64(n))
		return data.Bytes()
	case n <= uint64(len(a.payload)) && a.shares:
		b, a.payload, a.whole = a.payload[:n:n], a.payload[n:], nil
		return b
	}
	b = make([]byte, n)
	_, a.err = io.ReadFull(a, b)
	return b
}

// chunkReader reads one blob of the stream.
type chunkReader struct {
	call     *appendCall
	left     uint32 // of the current chunk
	complete bool
	opened   context.Context
	damage   *heal.DamagedBlobError
}

func (r *chunkReader) open(ctx context.Context) (io.ReadCloser, error) {
	r.opened = ctx
	return io.NopCloser(r), nil
}

// Read implements io.Reader.
func (r *chunkReader) Read(p []byte) (n int, _ error) {
	a := r.call
	if r.left == 0 && !r.complete && !a.aborted && a.err == nil {
		var header [4]byte
		_, a.err = io.ReadFull(a, header[:])
		if r.left = binary.BigEndian.Uint32(header[:]); r.left == damagedBlob && a.err == nil {
			r.left = 0
			r.damage, a.err = readDamage(a)
		}
		r.complete = r.left == 0 && a.err == nil
	}
	switch {
	case a.err != nil:
		return 0, a.err
	case r.complete:
		return 0, heal.EndOfBlob(r.opened, r.damage)
	case r.left == abortedBlob:
		return 0, a.abortTransaction()
	}
	n, a.err = a.Read(p[:min(uint64(len(p)), uint64(r.left))])
	r.left -= uint32(n)
	return n, a.err
}

// subscribeStreamed is Subscribe for a session that accepts streams. Its one subscriber is its ZEO
// server, which must learn of the transactions that bypass it.
func (s *session) subscribeStreamed(notify func(storage.Invalidation)) (cancel func()) {
	s.streamed.Store(&notify)
	return func() { s.streamed.Store(nil) }
}
