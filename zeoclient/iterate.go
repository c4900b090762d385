package zeoclient

import (
	"context"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The protocol iterates with small calls: iterator_next for each transaction,
// iterator_record_start for its records (only for the transaction that was given
// last), iterator_record_next for each record. So that this does not take a round
// trip each, the records of many transactions are asked for side by side.
//
// What may not exist is never asked for twice: a call after the end is answered with a
// KeyError, which Python's server logs as an error. So each iterator of the server has
// at most one call under way of which it is not known that there is an answer, and there
// are two iterators over the transactions. The scout only tells tids, one at a time. The
// main one follows, never beyond what the scout has found: as the tids are known then,
// its iterator_next and iterator_record_start leave together. It must not reach the end
// either, since a FileStorage closes the file there that the records are read from.

const (
	// maxWindow is how many transactions are under way at the same time.
	maxWindow = 32
	// maxBuffered is how many bytes of records may wait to be yielded, but for one that
	// is larger than any before it.
	maxBuffered = 8 << 20
)

// txnHeader is a reply to iterator_next; nil at the end.
type txnHeader = *storage.Meta

// pendingTxn is a transaction whose records are being fetched.
type pendingTxn struct {
	meta    storage.Meta
	next    *future[txnHeader]
	start   *future[int64]
	id      int64 // of the server's iterator over its records, once started is true
	started bool
	record  *future[*storage.Record] // nil: none is under way

	records []storage.Record // from number base on
	base    int
	bytes   int64 // of these records
	ended   bool
}

// iteration is one Iterate. It belongs to its caller's goroutine.
type iteration struct {
	s          *Storage
	c          *conn
	startScout *future[int64]
	startMain  *future[int64]
	scout      *future[txnHeader] // nil: none is under way
	scoutEnded bool
	window     []*pendingTxn // the first one is being yielded
	buffered   int64         // bytes of records in the window
	inFlight   int64         // records under way
	largest    int64         // of the records, in bytes; those that were long ago count less
	out        []queuedCall  // to be sent by flush
}

// queuedCall is a call with its arguments.
type queuedCall struct {
	call *call
	args []zeowire.Value
}

// future is a call whose reply becomes a T.
type future[T any] struct {
	call  *call
	value T // valid when the call is done without error
}

func newFuture[T any](c *conn, name string, decode func(zeowire.Value) (T, error)) *future[T] {
	f := &future[T]{}
	f.call = c.newCall(name, func(v zeowire.Value) (err error) {
		f.value, err = decode(v)
		return err
	})
	return f
}

// newStart is for a call that makes an iterator at the server. It stays known when its
// caller gives up, for the iterator must be released.
func newStart(c *conn, name string) *future[int64] {
	f := newFuture(c, name, decodeIteratorID)
	f.call.persistent = true
	return f
}

func (f *future[T]) ready() bool {
	select {
	case <-f.call.done:
		return true
	default:
		return false
	}
}

// Iterate implements [storage.Storage]. It fetches up to 32 transactions
// concurrently, record by record, and buffers about 8 MiB of records. The
// server's iterators are released if the caller stops early. Transaction.Size
// is always 0.
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		leave, c, err := s.enter(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		leave()
		if from > through {
			return
		}
		if !c.info.iterate {
			yield(nil, &storage.UnsupportedError{Storage: s.Name(), Capability: "Iterate"})
			return
		}
		it := &iteration{s: s, c: c}
		defer it.release()
		if err := it.begin(ctx, from, through); err != nil {
			yield(nil, err)
			return
		}
		it.run(ctx, yield)
	}
}

// maxSeekTime bounds what walk returns: a server that hangs meanwhile is not noticed.
const maxSeekTime = 10 * time.Minute

// seekTime is how long a server may need to begin in the middle of its log: a FileStorage reads
// the headers of all transactions from one of its ends on.
func (c *conn) seekTime() time.Duration {
	const bytesPerSecond = 1 << 20 // of small transactions, on a slow machine
	return min(time.Second+time.Duration(float64(c.info.bytes)/bytesPerSecond*float64(time.Second)), maxSeekTime)
}

func (it *iteration) begin(ctx context.Context, from, through storage.TID) error {
	bound := func(tid storage.TID, none bool) zeowire.Value {
		if none {
			return zeowire.None()
		}
		return zeowire.TID(tid)
	}
	first, last := bound(from, from == 0), bound(through, through >= storage.MaxTID)
	it.startScout = newStart(it.c, zeowire.IteratorStart)
	it.startMain = newStart(it.c, zeowire.IteratorStart)
	if from > 1 {
		work := it.c.seekTime()
		it.startScout.call.extraTime, it.startMain.call.extraTime = work, work
	}
	it.enqueue(it.startScout.call, first, last)
	it.enqueue(it.startMain.call, first, last)
	if err := it.flush(ctx); err != nil {
		return err
	}
	if err := it.await(ctx, it.startScout.call); err != nil {
		return err
	}
	return it.await(ctx, it.startMain.call)
}

func (it *iteration) run(ctx context.Context, yield func(*storage.Transaction, error) bool) {
	for {
		p, err := it.first(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		if p == nil {
			return
		}
		if !yield(&storage.Transaction{Meta: p.meta, Records: it.recordsOf(ctx, p)}, nil) {
			return
		}
		it.window = it.window[1:]
		it.buffered -= p.bytes
		it.drop(p)
	}
}

// first returns the next transaction, nil at the end.
func (it *iteration) first(ctx context.Context) (*pendingTxn, error) {
	for {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		if err := it.pump(ctx); err != nil {
			return nil, err
		}
		if len(it.window) == 0 {
			if it.scoutEnded {
				return nil, nil
			}
			if err := it.await(ctx, it.scout.call); err != nil {
				return nil, err
			}
			continue
		}
		p := it.window[0]
		if err := it.await(ctx, p.next.call); err != nil {
			return nil, err
		}
		if p.next.value == nil || p.next.value.TID != p.meta.TID {
			return nil, &ProtocolError{Server: it.c.server, Reason: "the log changed during iteration"}
		}
		return p, nil
	}
}

// recordsOf yields the records of p, which is the first in the window as long as
// its Transaction is valid.
func (it *iteration) recordsOf(ctx context.Context, p *pendingTxn) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		if p.base > 0 { // its beginning was too long to be kept
			it.refetch(ctx, p.meta.TID, yield)
			return
		}
		for i := 0; ; i++ {
			r, err := it.record(ctx, p, i)
			if err != nil {
				yield(storage.Record{}, err)
				return
			}
			if r == nil || !yield(*r, nil) {
				return
			}
		}
	}
}

// refetch yields the records of a transaction by an iteration of its own.
func (it *iteration) refetch(ctx context.Context, tid storage.TID, yield func(storage.Record, error) bool) {
	for txn, err := range it.s.Iterate(ctx, tid, tid) {
		if err != nil {
			yield(storage.Record{}, err)
			return
		}
		for r, err := range txn.Records {
			if !yield(r, err) || err != nil {
				return
			}
		}
	}
}

// record returns record i of p, nil at the end. Those before i may be dropped.
func (it *iteration) record(ctx context.Context, p *pendingTxn, i int) (*storage.Record, error) {
	for {
		if i < p.base {
			return nil, &storage.InvalidError{Op: "iterate", Reason: "concurrent iteration over the same records"}
		}
		if at := i - p.base; at < len(p.records) {
			r := p.records[at]
			if p.bytes > maxBuffered { // too much to be kept for another time
				for _, old := range p.records[:at+1] {
					p.bytes -= int64(len(old.Data))
					it.buffered -= int64(len(old.Data))
				}
				p.records, p.base = p.records[at+1:], i+1
			}
			return &r, nil
		}
		if p.ended {
			return nil, ctx.Err()
		}
		if err := it.pump(ctx); err != nil {
			return nil, err
		}
		if i-p.base < len(p.records) || p.ended {
			continue
		}
		waitFor := p.start.call
		if p.record != nil {
			waitFor = p.record.call
		}
		if err := it.await(ctx, waitFor); err != nil {
			return nil, err
		}
	}
}

// pump takes the answers that have come and asks for more, in one write.
func (it *iteration) pump(ctx context.Context) error {
	if err := it.harvestScout(); err != nil {
		return err
	}
	for i, p := range it.window {
		if err := it.harvest(p); err != nil {
			return err
		}
		it.requestRecord(p, i == 0)
	}
	if it.scout == nil && !it.scoutEnded && len(it.window) < maxWindow {
		it.scout = newFuture(it.c, zeowire.IteratorNext, decodeTxnHeader)
		it.enqueue(it.scout.call, zeowire.Int(it.startScout.value))
	}
	return it.flush(ctx)
}

// harvestScout takes the tid that the scout has found, and sends the main iterator
// after it.
func (it *iteration) harvestScout() error {
	f := it.scout
	if f == nil || !f.ready() {
		return nil
	}
	it.scout = nil
	if f.call.err != nil {
		return it.c.mapError(f.call.name, f.call.err)
	}
	if f.value == nil {
		it.scoutEnded = true
		return nil
	}
	it.s.observe(f.value.TID)
	p := &pendingTxn{
		meta:  *f.value,
		next:  newFuture(it.c, zeowire.IteratorNext, decodeTxnHeader),
		start: newStart(it.c, zeowire.IteratorRecordStart),
	}
	main := zeowire.Int(it.startMain.value)
	it.enqueue(p.next.call, main)
	it.enqueue(p.start.call, main, zeowire.TID(p.meta.TID))
	it.window = append(it.window, p)
	return nil
}

// harvest takes the record of p that has come.
func (it *iteration) harvest(p *pendingTxn) error {
	if !p.started && p.start.ready() {
		if p.start.call.err != nil {
			return it.c.mapError(p.start.call.name, p.start.call.err)
		}
		p.started, p.id = true, p.start.value
	}
	f := p.record
	if f == nil || !f.ready() {
		return nil
	}
	p.record = nil
	it.inFlight--
	if f.call.err != nil {
		return it.c.mapError(f.call.name, f.call.err)
	}
	if f.value == nil {
		p.ended = true
		return nil
	}
	r := *f.value
	if r.TID != p.meta.TID {
		return &ProtocolError{Server: it.c.server, Reason: "record belongs to a different transaction"}
	}
	r.OpenBlob = it.s.blobOf(r)
	size := int64(len(r.Data))
	p.records = append(p.records, r)
	p.bytes += size
	it.buffered += size
	it.largest = max(size, it.largest-it.largest/64)
	return nil
}

// requestRecord asks for one more record of p, if memory allows. The first transaction in
// the window goes on always.
func (it *iteration) requestRecord(p *pendingTxn, first bool) {
	if !p.started || p.ended || p.record != nil {
		return
	}
	if !first && it.buffered+(it.inFlight+1)*it.largest > maxBuffered {
		return
	}
	p.record = newFuture(it.c, zeowire.IteratorRecordNext, it.decodeRecord)
	it.inFlight++
	it.enqueue(p.record.call, zeowire.Int(p.id))
}

// enqueue puts a call into the next flush.
func (it *iteration) enqueue(k *call, args ...zeowire.Value) {
	it.out = append(it.out, queuedCall{k, args})
}

func (it *iteration) flush(ctx context.Context) error {
	if len(it.out) == 0 {
		return nil
	}
	calls := make([]*call, len(it.out))
	for i, r := range it.out {
		calls[i] = r.call
		r.call.received = it.c.received.Load()
	}
	err := it.c.send(ctx, func(w *zeowire.Writer) error {
		for _, r := range it.out {
			if err := r.call.encode(w, r.args...); err != nil {
				return err
			}
		}
		return nil
	}, calls...)
	it.out = it.out[:0]
	return err
}

// await waits for a call of this iteration, as a call of the storage.
func (it *iteration) await(ctx context.Context, k *call) error {
	select {
	case <-k.done:
		return it.c.mapError(k.name, k.err)
	default:
	}
	if err := it.s.begin(ctx); err != nil {
		return err
	}
	defer it.s.calls.Done()
	return it.c.mapError(k.name, it.c.wait(ctx, k))
}

// decodeIteratorID reads the id of an iterator.
func decodeIteratorID(v zeowire.Value) (int64, error) {
	id, ok := v.Int()
	if !ok {
		return 0, violation("expected an iterator id")
	}
	return id, nil
}

// decodeTxnHeader reads (tid, status, user, description, extension), or None at the end.
func decodeTxnHeader(v zeowire.Value) (txnHeader, error) {
	if v.IsNone() {
		return nil, nil
	}
	items, _ := v.Items()
	if len(items) != 5 {
		return nil, violation("expected a transaction")
	}
	m := &storage.Meta{}
	var isTID, isUser, isDescription bool
	m.TID, isTID = items[0].TID()
	status, isStatus := bytesOrText(items[1])
	m.User, isUser = bytesOrText(items[2])
	m.Description, isDescription = bytesOrText(items[3])
	if !isTID || !isStatus || len(status) != 1 || !isUser || !isDescription {
		return nil, violation("transaction has fields of the wrong type")
	}
	m.Status = storage.TxnStatus(status[0])
	var err error
	m.Extension, err = storedExtension(items[4])
	return m, err
}

// decodeRecord reads (oid, tid, data or None, tid of the data or None), or None at the
// end, in the reader.
func (it *iteration) decodeRecord(v zeowire.Value) (*storage.Record, error) {
	if v.IsNone() {
		return nil, nil
	}
	items, _ := v.Items()
	if len(items) != 4 {
		return nil, violation("expected a record")
	}
	r := &storage.Record{}
	var isOID, isTID, isFrom bool
	r.OID, isOID = items[0].OID()
	r.TID, isTID = items[1].TID()
	data, isData := items[2].Bytes()
	r.DataTID, isFrom = items[3].TID()
	if !isOID || !isTID || !isData && !items[2].IsNone() || !isFrom && !items[3].IsNone() {
		return nil, violation("record has fields of the wrong type")
	}
	if isData && len(data) > 0 {
		r.Data = it.c.retain(data)
	} else {
		r.DataTID = 0
	}
	return r, nil
}

// drop forgets what is under way for p and releases the server's iterator over its
// records.
func (it *iteration) drop(p *pendingTxn) {
	if p.record != nil {
		it.c.forget(p.record.call)
		it.inFlight--
	}
	switch {
	case p.ended:
	case p.started:
		it.free(p.id)
	default:
		it.freeLater(p.start)
	}
}

// release drops everything when the iteration is over.
func (it *iteration) release() {
	for _, p := range it.window {
		it.drop(p)
	}
	if it.scout != nil {
		it.c.forget(it.scout.call)
	}
	if it.scoutEnded && len(it.window) == 0 {
		it.finish()
		return
	}
	for _, f := range []*future[int64]{it.startScout, it.startMain} {
		if f != nil && !(f == it.startScout && it.scoutEnded) {
			it.freeLater(f)
		}
	}
}

// finish lets the main iterator come to its end too: Python's server keeps the last
// transaction of an iterator that is only released. What it answers is not waited for.
func (it *iteration) finish() {
	main := zeowire.Int(it.startMain.value)
	next := it.c.newCall(zeowire.IteratorNext, nil)
	_ = it.c.post(func(w *zeowire.Writer) error {
		if err := next.encode(w, main); err != nil {
			return err
		}
		return w.Message(zeowire.AsyncCall(zeowire.IteratorGC, zeowire.List(main)))
	})
}

// free releases an iterator on the server.
func (it *iteration) free(id int64) {
	// An error means that the connection is closed, which releases its iterators.
	_ = it.c.post(asyncCall(zeowire.IteratorGC, zeowire.List(zeowire.Int(id))))
}

// freeLater releases an iterator as soon as its id is known.
func (it *iteration) freeLater(f *future[int64]) {
	if f.ready() {
		if f.call.err == nil {
			it.free(f.value)
		}
		return
	}
	if !f.call.sent {
		return
	}
	it.c.spawn(func() {
		if it.c.wait(context.Background(), f.call) == nil {
			it.free(f.value)
		}
	})
}
