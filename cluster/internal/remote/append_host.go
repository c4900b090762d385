package remote

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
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
	in      *bufio.Reader // of the stream
	payload []byte        // what is left of the latest message
	slab    []byte        // memory for the next small byte strings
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
	a := &appendCall{rpcHandler: h, ctx: req.ctx}
	a.in = bufio.NewReader(readerFunc(a.readPayloads))
	a.step()
	over := make(chan struct{})
	var reporter sync.WaitGroup
	reporter.Go(func() { a.report(over) })
	defer reporter.Wait()
	defer close(over)
	w := logcopy.NewWriter(h.session, true)
	err := a.appendAll(w)
	return cmp.Or(err, w.Flush(a.step()))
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
		last := storage.TID(a.number())
		meta := storage.Meta{TID: storage.TID(a.number()), Status: storage.TxnStatus(a.number()), User: a.bytes(), Description: a.bytes(), Extension: a.bytes()}
		if a.err != nil || meta.TID == 0 {
			return a.malformed()
		}
		inv := storage.Invalidation{TID: meta.TID}
		a.aborted = false
		weight, err := w.Append(a.step(), &storage.Transaction{Meta: meta, Records: func(yield func(storage.Record, error) bool) {
			a.records(&inv, yield)
		}}, last)
		switch {
		case a.aborted:
			continue
		case err != nil:
			return err
		}
		if notify := a.session.streamed.Load(); notify != nil {
			(*notify)(inv)
		}
		a.mu.Lock()
		a.weights = append(a.weights, storage.OID(weight))
		a.mu.Unlock()
	}
}

// records yields the records of the current transaction, and adds their oids to inv.
func (a *appendCall) records(inv *storage.Invalidation, yield func(storage.Record, error) bool) {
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
			if err = a.listSaved(inv.TID); err == nil {
				continue
			}
		case tagRecord, tagBlob, tagSaved:
			rec = storage.Record{OID: storage.OID(a.number()), TID: inv.TID, DataTID: storage.TID(a.number()), Data: a.bytes()}
			inv.OIDs, err = append(inv.OIDs, rec.OID), a.err
		default:
			err = a.malformed()
		}
		if tag == tagBlob {
			blob = &chunkReader{call: a}
			rec.OpenBlob = func(context.Context) (io.ReadCloser, error) { return io.NopCloser(blob), nil }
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

// readPayloads reads the payloads of the leader's messages.
func (a *appendCall) readPayloads(p []byte) (int, error) {
	for len(a.payload) == 0 {
		select {
		case req := <-a.calls:
			if req.Say != msgCallbackResult {
				return 0, &storage.InvalidError{Op: opAppend, Reason: fmt.Sprintf("unexpected message %.40q", req.Say)}
			}
			a.payload = req.payload
			a.progress.Report(0) // only this goroutine changes the field
		case <-a.ctx.Done():
			return 0, a.ctx.Err()
		case <-a.session.ctx.Done():
			return 0, a.session.revoked()
		}
	}
	n := copy(p, a.payload)
	a.payload = a.payload[n:]
	return n, nil
}

// tag, number and bytes read a part of the stream. They return zero values once a.err is set.

func (a *appendCall) tag() (tag byte) {
	if a.err == nil {
		tag, a.err = a.in.ReadByte()
	}
	return tag
}

func (a *appendCall) number() (n uint64) {
	if a.err == nil {
		n, a.err = binary.ReadUvarint(a.in)
	}
	return n
}

func (a *appendCall) bytes() (b []byte) {
	const slabSize, maxTrusted = 32 << 10, 1 << 20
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
		_, a.err = io.CopyN(&data, a.in, int64(n))
		return data.Bytes()
	case n == 0 || n > slabSize/8:
		b = make([]byte, n)
	default:
		if uint64(len(a.slab)) < n {
			a.slab = make([]byte, slabSize)
		}
		b, a.slab = a.slab[:n:n], a.slab[n:]
	}
	_, a.err = io.ReadFull(a.in, b)
	return b
}

// chunkReader reads one blob of the stream.
type chunkReader struct {
	call     *appendCall
	left     uint32 // of the current chunk
	complete bool
}

// Read implements io.Reader.
func (r *chunkReader) Read(p []byte) (n int, _ error) {
	a := r.call
	if r.left == 0 && !r.complete && !a.aborted && a.err == nil {
		var header [4]byte
		_, a.err = io.ReadFull(a.in, header[:])
		r.left = binary.BigEndian.Uint32(header[:])
		r.complete = r.left == 0 && a.err == nil
	}
	switch {
	case a.err != nil:
		return 0, a.err
	case r.complete:
		return 0, io.EOF
	case r.left == abortedBlob:
		return 0, a.abortTransaction()
	}
	n, a.err = a.in.Read(p[:min(uint64(len(p)), uint64(r.left))])
	r.left -= uint32(n)
	return n, a.err
}

// subscribeStreamed is Subscribe for a session that accepts streams. Its one subscriber is its ZEO
// server, which must learn of the transactions that bypass it.
func (s *session) subscribeStreamed(notify func(storage.Invalidation)) (cancel func()) {
	s.streamed.Store(&notify)
	return func() { s.streamed.Store(nil) }
}
