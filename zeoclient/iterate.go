package zeoclient

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// The protocol iterates in small calls: iterator_next for each transaction, iterator_record_start
// for the records of the latest one, and iterator_record_next for each record. To avoid a round
// trip per call, the client fetches the records of many transactions concurrently.
//
// A call after the end of an iterator raises a KeyError, which the Python server logs as an error.
// Each server iterator therefore has at most one call in flight that might reach its end, and two
// iterators cover the transactions. The scout finds tids, one at a time. The main iterator follows
// but never passes the scout, so its iterator_next and iterator_record_start can be pipelined. It
// must not reach the end early either, because FileStorage then closes the file from which the
// records are read.
//
// This project's server does not log that KeyError, so it also gets several requests at once for the
// records of a large transaction.

const (
	// maxWindow limits the transactions that are fetched concurrently.
	maxWindow = 32
	// maxBuffered limits the bytes of buffered records. A record that is larger than all earlier
	// ones can exceed it.
	maxBuffered = 8 << 20
	// maxAhead and maxAheadBytes limit the further requests for the records of one transaction.
	maxAhead      = 64
	maxAheadBytes = 1 << 20
	// sharedReplyBytes is divided among concurrent requests, because those limits assume that a record
	// resembles the earlier ones. A record beyond its share can be discarded, and requested again alone.
	sharedReplyBytes = 32 << 20
)

// txnHeader is a reply to iterator_next. It is nil at the end.
type txnHeader = *storage.Meta

// fetched is a reply to iterator_record_next. Record is nil at the end.
type fetched struct {
	*storage.Record
	discarded int // the size of Data, if that was not kept
}

// pendingTxn is a transaction whose records are being fetched.
type pendingTxn struct {
	meta    storage.Meta
	next    *future[txnHeader]
	start   *future[int64]
	id      int64 // the server's record iterator; valid if started
	started bool
	record  *future[fetched]   // the request in flight, or nil
	ahead   []*future[fetched] // the requests that follow record
	held    *storage.Record    // the record after records, if only a probe can show whether it has a blob
	probe   *download          // for held; nil until it is sent

	records []fetched // records[0] is record number base
	base    int
	bytes   int64 // total size of records
	ended   bool
	packed  bool // a pack has ended the records early
}

// missed reports whether the main iterator has answered with something else than the scout.
func (p *pendingTxn) missed() bool {
	return p.next.ready() && (p.next.call.err != nil || p.next.value == nil || p.next.value.TID != p.meta.TID)
}

// iteration is the state of one pair of iterators. Only the caller's goroutine uses it.
type iteration struct {
	lost       bool // the server has closed the file of the main iterator
	s          *Storage
	c          *conn
	startScout *future[int64]
	startMain  *future[int64]
	scout      *future[txnHeader] // the request in flight, or nil
	scoutEnded bool
	found      bool          // the scout has found a transaction
	failed     bool          // by no choice of the caller, so the iterators may have ended
	window     []*pendingTxn // the first one is being yielded
	buffered   int64         // bytes of records in the window
	inFlight   int64         // record requests in flight
	largest    int64         // decaying maximum of the record size
	out        []queuedCall  // calls for the next flush
	blobFlags  bool          // the server says which records have a blob
	mayProbe   bool          // it does not, and the caller needs to know
	probing    bool          // the caller has asked for records; some callers only read the metadata
	headers    bool          // the caller has announced that it will not
	mayDiscard bool          // see opening.Client.ReloadsLarge
}

// queuedCall is a call with its arguments.
type queuedCall struct {
	call *call
	args []zeowire.Value
}

// future is a call whose reply is decoded into a T.
type future[T any] struct {
	call  *call
	value T // valid once the call has succeeded
}

func newFuture[T any](c *conn, name string, decode func(zeowire.Value) (T, error)) *future[T] {
	f := &future[T]{}
	f.call = c.newCall(name, func(v zeowire.Value) (err error) {
		f.value, err = decode(v)
		return err
	})
	return f
}

// newStart returns a call that creates an iterator on the server. It is persistent, because the
// iterator must be released even if the caller gives up.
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
//
// If a record is not a pickle, for example because a client has encrypted it, Iterate asks the
// server whether it has a blob. A Python server answers by sending the blob.
//
// Iterating over a Python server is slow, because it returns one record for each call.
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
		for next, restarts := from, 0; restarts <= maxRestarts; restarts++ {
			start := next
			if next, err = s.iterateInParts(ctx, c, start, through, yield); isBetweenRenames(err) {
				if stopped := backoff.Sleep(ctx, time.Duration(restarts)*renameDelay); stopped != nil {
					err = stopped
					break
				}
			} else if err != errLogChanged {
				break
			} else if next != start {
				restarts = 0
			}
		}
		if err == errLogChanged {
			err = &ProtocolError{Server: c.server, Reason: err.Error()}
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// errLogChanged means that the two iterators see different logs, as after a pack. The iteration then
// continues with a new pair, up to maxRestarts times in a row.
var errLogChanged = errors.New("the log changed during iteration")

const (
	maxRestarts = 8
	renameDelay = 50 * time.Millisecond // times the number of restarts
)

// isBetweenRenames reports whether Python's server has failed to open its data file for an iterator.
// Its pack leaves the path unused between two renames.
func isBetweenRenames(err error) bool {
	e, ok := errors.AsType[*ServerError](err)
	return ok && e.Call == zeowire.IteratorStart && e.Class == "builtins.FileNotFoundError"
}

// iterateInParts is like iterate, but splits a search on a Python server where it has stopped before.
func (s *Storage) iterateInParts(ctx context.Context, c *conn, from, through storage.TID, yield func(*storage.Transaction, error) bool) (next storage.TID, err error) {
	if !c.info.python || !loadhint.ReadsHeadersOnly(ctx) {
		return s.iterate(ctx, c, from, through, yield)
	}
	stopped := false
	noting := func(txn *storage.Transaction, err error) bool {
		if stopped = !yield(txn, err); stopped {
			c.earlyEnds.add(from, txn.TID)
		}
		return !stopped
	}
	end := c.earlyEnds.expected(from, through)
	if next, err = s.iterate(ctx, c, from, end, noting); err != nil || stopped || end == through {
		return next, err
	}
	return s.iterate(ctx, c, end+1, through, noting)
}

// iterate runs one pair of iterators. After an error, next is the first tid that was not yielded.
func (s *Storage) iterate(ctx context.Context, c *conn, from, through storage.TID, yield func(*storage.Transaction, error) bool) (next storage.TID, err error) {
	it := &iteration{s: s, c: c, headers: loadhint.ReadsHeadersOnly(ctx)}
	it.mayDiscard = opening.Args(&s.opts).ReloadsLarge && loadhint.IgnoresBlobs(ctx)
	if c.info.blobs && !loadhint.IgnoresBlobs(ctx) {
		it.blobFlags, it.mayProbe = c.info.blobFlags, !c.info.blobFlags
	}
	defer func() {
		it.failed = err != nil && ctx.Err() == nil
		it.release(ctx)
	}()
	if err := it.begin(ctx, from, through); err != nil {
		return from, err
	}
	for next = from; ; {
		p, err := it.first(ctx)
		if err != nil || p == nil || !yield(&storage.Transaction{Meta: p.meta, Records: it.recordsOf(ctx, p)}, nil) {
			return next, err
		}
		next = p.meta.TID + 1
		it.window[0], it.window = nil, it.window[1:]
		it.buffered -= p.bytes
		it.drop(p)
	}
}

// maxSeekTime caps seekTime, during which a hung server goes unnoticed.
const maxSeekTime = 10 * time.Minute

// seekTime estimates how long the server needs to start in the middle of its log. FileStorage reads
// every transaction header from one end of the file.
func (c *conn) seekTime() time.Duration {
	const bytesPerSecond = 1 << 20 // for small transactions on a slow machine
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
	err := it.await(ctx, it.startMain.call)
	if err == nil && it.blobFlags {
		err = it.c.send(ctx, asyncCall(zeowire.BlobFlags, zeowire.Int(it.startMain.value)))
	}
	if err == nil && it.c.info.intactRecords && loadhint.NeedsIntactRecords(ctx) {
		err = it.c.send(ctx, asyncCall(zeowire.IntactRecords, zeowire.Int(it.startMain.value)))
	}
	if err == nil && it.c.info.headersOnly && it.headers {
		err = it.c.send(ctx, func(w *zeowire.Writer) error {
			return errors.Join(w.Message(zeowire.AsyncCall(zeowire.HeadersOnly, zeowire.Int(it.startScout.value))),
				w.Message(zeowire.AsyncCall(zeowire.HeadersOnly, zeowire.Int(it.startMain.value))))
		})
	}
	return err
}

// first returns the next transaction, or nil at the end.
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
		if p.missed() {
			return nil, errLogChanged
		}
		p.meta = *p.next.value // the records come from the main iterator, so the status must too
		return p, nil
	}
}

// recordsOf yields the records of p, which stays first in the window for as long as its Transaction
// is valid.
func (it *iteration) recordsOf(ctx context.Context, p *pendingTxn) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		it.probing = true
		if p.base > 0 { // the first records have been dropped from the buffer
			it.refetch(ctx, p.meta, 0, yield)
			return
		}
		for i := 0; ; i++ {
			r, err := it.record(ctx, p, i)
			// A further pack can remove records of a packed transaction without changing its status.
			if err == errLogChanged && (i == 0 || p.meta.Status != storage.StatusPacked) {
				it.refetch(ctx, p.meta, i, yield)
				return
			} else if err == errLogChanged {
				err = loadhint.ErrPacked
			}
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

// refetch yields the records of a transaction, except the first skip, from a separate iteration. It fails if a pack has
// reached the transaction since.
func (it *iteration) refetch(ctx context.Context, meta storage.Meta, skip int, yield func(storage.Record, error) bool) {
	for txn, err := range it.s.Iterate(ctx, meta.TID, meta.TID) {
		if err != nil {
			yield(storage.Record{}, err)
			return
		}
		if txn.Status != meta.Status {
			break
		}
		for r, err := range txn.Records {
			if skip > 0 && err == nil {
				skip--
				continue
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
		if skip == 0 {
			return
		}
	}
	yield(storage.Record{}, loadhint.ErrPacked)
}

// record returns record i of p, or nil at the end. It may drop earlier records.
func (it *iteration) record(ctx context.Context, p *pendingTxn, i int) (*storage.Record, error) {
	for {
		if i < p.base {
			return nil, &storage.InvalidError{Op: "iterate", Reason: "concurrent iteration over the same records"}
		}
		if at := i - p.base; at < len(p.records) {
			r := p.records[at]
			if p.bytes > maxBuffered { // too large to keep for a second pass
				for _, old := range p.records[:at+1] {
					p.bytes -= int64(len(old.Data))
					it.buffered -= int64(len(old.Data))
				}
				clear(p.records[:at+1])
				p.records, p.base = p.records[at+1:], i+1
			}
			if r.discarded > 0 {
				return it.reload(ctx, *r.Record)
			}
			return r.Record, nil
		}
		if p.packed {
			return nil, loadhint.ErrPacked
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
		var err error
		switch {
		case p.probe != nil:
			err = it.s.awaitProbe(ctx, it.c, p.probe)
		case p.record != nil:
			err = it.await(ctx, p.record.call)
		default:
			err = it.await(ctx, p.start.call)
		}
		if err != nil {
			return nil, it.noteLoss(err)
		}
	}
}

// reload returns r with the data that was discarded.
func (it *iteration) reload(ctx context.Context, r storage.Record) (*storage.Record, error) {
	rev, err := it.s.LoadBefore(ctx, r.OID, r.TID+1)
	if _, missing := errors.AsType[*storage.NotFoundError](err); missing || err == nil && rev.Serial != r.TID {
		return nil, loadhint.ErrPacked
	}
	r.Data = rev.Data
	return &r, err
}

// pump processes the replies that have arrived, and sends further requests in one write.
func (it *iteration) pump(ctx context.Context) error {
	if it.lost {
		return errLogChanged
	}
	if err := it.harvestScout(); err != nil {
		return err
	}
	for i, p := range it.window {
		if err := it.harvest(p); err != nil {
			return it.noteLoss(err)
		}
		it.requestRecord(p, i == 0)
	}
	if len(it.window) > 0 && it.probing && it.c.info.blobFlags {
		it.requestAhead(it.window[0])
	}
	if err := it.sendProbes(); err != nil {
		return err
	}
	if it.scout == nil && !it.scoutEnded && len(it.window) < maxWindow {
		it.scout = newFuture(it.c, zeowire.IteratorNext, it.c.decodeTxnHeader)
		it.enqueue(it.scout.call, zeowire.Int(it.startScout.value))
	}
	return it.flush(ctx)
}

// noteLoss returns errLogChanged in place of err if the main iterator has ended before the scout, which closes the file
// of the unread records. A pack can cause that, and so can a transaction that ends between their reads.
func (it *iteration) noteLoss(err error) error {
	e, ok := errors.AsType[*ServerError](err)
	if !ok || e.Class != zeowire.ClassValueError || !slices.ContainsFunc(it.window, (*pendingTxn).missed) {
		return err
	}
	it.lost = true
	return errLogChanged
}

// harvestScout takes the tid that the scout has found, and advances the main iterator to it.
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
	it.found = true
	it.s.observe(f.value.TID)
	p := &pendingTxn{
		meta:  *f.value,
		next:  newFuture(it.c, zeowire.IteratorNext, it.c.decodeTxnHeader),
		start: newStart(it.c, zeowire.IteratorRecordStart),
	}
	main := zeowire.Int(it.startMain.value)
	it.enqueue(p.next.call, main)
	it.enqueue(p.start.call, main, zeowire.TID(p.meta.TID))
	it.window = append(it.window, p)
	return nil
}

// harvest processes the replies that have arrived for p.
func (it *iteration) harvest(p *pendingTxn) error {
	// This reply follows the one that shows a miss, so it must be checked before that.
	answered := p.start.ready()
	if p.missed() { // first reports it, after the earlier transactions
		return nil
	}
	if !p.started && answered {
		if p.start.call.err != nil {
			return it.c.mapError(p.start.call.name, p.start.call.err)
		}
		p.started, p.id = true, p.start.value
	}
	if p.probe != nil && p.probe.ready() {
		if err := it.s.applyProbe(it.c, p.probe, p.held); err != nil {
			return err
		}
		p.records, p.held, p.probe = append(p.records, fetched{Record: p.held}), nil, nil
	}
	for p.record != nil && p.record.ready() && p.held == nil && !p.ended {
		if err := it.takeRecord(p); err != nil {
			return err
		}
	}
	return nil
}

// takeRecord processes the reply to p.record.
func (it *iteration) takeRecord(p *pendingTxn) error {
	f := p.record
	p.record = nil
	if len(p.ahead) > 0 {
		p.record, p.ahead[0], p.ahead = p.ahead[0], nil, p.ahead[1:]
	}
	it.inFlight--
	if f.call.err != nil {
		err := it.c.mapError(f.call.name, f.call.err)
		if errors.Is(err, loadhint.ErrPacked) { // it concerns only a caller that reads these records
			p.ended, p.packed = true, true
			return nil
		}
		return err
	}
	r := f.value.Record
	if r == nil {
		p.ended = true
		return nil
	}
	if r.TID != p.meta.TID {
		return &ProtocolError{Server: it.c.server, Reason: "record belongs to a different transaction"}
	}
	if it.s.attachBlob(it.c, r) && it.mayProbe {
		p.held = r
	} else {
		p.records = append(p.records, f.value)
	}
	size := int64(len(r.Data))
	p.bytes += size
	it.buffered += size
	it.largest = max(size, int64(f.value.discarded), it.largest-it.largest/64)
	return nil
}

// sendProbes probes the records that are held. Each probe shares its round trip with the request for
// the next record. Likely blobs are not probed in advance, because the connection's other calls
// would wait behind all their transfers.
func (it *iteration) sendProbes() error {
	var calls []queuedCall
	for i, p := range it.window {
		if p.held == nil || p.probe != nil || !it.probing {
			continue
		}
		if i > 0 && it.c.resemblesBlob(p.held) {
			continue
		}
		d, k, err := it.c.newProbe(p.held)
		if err != nil {
			return err
		}
		p.probe, calls = d, append(calls, k...)
	}
	return it.c.sendProbes(calls)
}

// requestRecord requests the next record of p if the buffer has space. The first transaction of the
// window always proceeds.
func (it *iteration) requestRecord(p *pendingTxn, first bool) {
	if !p.started || p.ended || p.record != nil || it.headers && !it.probing {
		return
	}
	if !first && it.buffered+(it.inFlight+1)*it.largest > maxBuffered {
		return
	}
	p.record = it.nextRecord(p)
}

// requestAhead requests as many further records of p as have arrived, once half of the previous
// requests are answered. Those after the last record fail, and are ignored.
func (it *iteration) requestAhead(p *pendingTxn) {
	want := min(p.base+len(p.records), maxAhead, int(maxAheadBytes/(it.largest+1)))
	if p.record == nil || p.ended || len(p.ahead) > want/2 {
		return
	}
	for len(p.ahead) < want {
		p.ahead = append(p.ahead, it.nextRecord(p))
	}
}

func (it *iteration) nextRecord(p *pendingTxn) *future[fetched] {
	it.inFlight++
	concurrent := int(it.inFlight)
	f := newFuture(it.c, zeowire.IteratorRecordNext, func(v zeowire.Value) (r fetched, err error) {
		if r.Record, err = it.decodeRecord(v); it.mayDiscard && r.Record != nil && exceedsShare(r.Data, concurrent) {
			r.Data, r.discarded = nil, len(r.Data)
		}
		return r, err
	})
	it.enqueue(f.call, zeowire.Int(p.id))
	return f
}

// exceedsShare reports whether a record is too large for one of n concurrent requests.
func exceedsShare(data []byte, n int) bool { return n > 1 && len(data) > sharedReplyBytes/n }

// enqueue adds a call to the next flush.
func (it *iteration) enqueue(k *call, args ...zeowire.Value) {
	it.out = append(it.out, queuedCall{k, args})
}

func (it *iteration) flush(ctx context.Context) error {
	if len(it.out) == 0 {
		return nil
	}
	fill, calls := it.c.batch(it.out)
	err := it.c.send(ctx, fill, calls...)
	it.out = it.out[:0]
	return err
}

// batch returns the arguments with which send or post writes the queued calls at once.
func (c *conn) batch(queued []queuedCall) (fill func(*zeowire.Writer) error, calls []*call) {
	calls = make([]*call, len(queued))
	for i, r := range queued {
		calls[i] = r.call
		r.call.received = c.received.Load()
	}
	return func(w *zeowire.Writer) error {
		for _, r := range queued {
			if err := r.call.encode(w, r.args...); err != nil {
				return err
			}
		}
		return nil
	}, calls
}

// await waits for k, and counts as a call in progress for Close.
func (it *iteration) await(ctx context.Context, k *call) error {
	select {
	case <-k.done:
		return it.c.mapError(k.name, k.err)
	default:
	}
	for _, p := range it.window { // the reply may be behind a large blob, which must not time it out
		if p.probe != nil {
			if err := it.s.awaitProbe(ctx, it.c, p.probe); err != nil {
				return err
			}
		}
	}
	if err := it.s.begin(ctx); err != nil {
		return err
	}
	defer it.s.calls.Done()
	return it.c.mapError(k.name, it.c.wait(ctx, k))
}

func decodeIteratorID(v zeowire.Value) (int64, error) {
	id, ok := v.Int()
	if !ok {
		return 0, violation("expected an iterator id")
	}
	return id, nil
}

// decodeTxnHeader decodes (tid, status, user, description, extension), or None at the end.
func (c *conn) decodeTxnHeader(v zeowire.Value) (txnHeader, error) {
	if v.IsNone() {
		return nil, nil
	}
	items, _ := v.Items()
	if len(items) != 5 {
		return nil, violation("expected a transaction")
	}
	m := &storage.Meta{Python2: c.encoding == zeowire.Pickle2}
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
	m.Extension, err = c.storedExtension(items[4])
	return m, err
}

// decodeRecord decodes (oid, tid, data or None, data tid or None) with an optional blob flag,
// or None at the end. It runs in the reader.
func (it *iteration) decodeRecord(v zeowire.Value) (*storage.Record, error) {
	if v.IsNone() {
		return nil, nil
	}
	items, _ := v.Items()
	hasBlob := false
	if it.blobFlags && len(items) == 5 {
		hasBlob, _ = items[4].Bool()
	} else if len(items) != 4 {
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
	if hasBlob && r.Data != nil {
		r.OpenBlob = it.s.blobOpener(r)
	}
	return r, nil
}
