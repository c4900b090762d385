package zeoclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A vote has these steps:
//
//  1. Take the commit slot, because a connection has one transaction at a time.
//  2. Query the serials of restored records with blobs, and whether the data that restored
//     records point to exists. The Python server rejects the transaction if it does not.
//  3. Send tpc_begin, the changes, vote and lastTransaction, in one write if they are small.
//  4. Wait for the reply to the vote. The client now holds the server's commit lock.
//  5. Take the last tid under that lock from the reply to lastTransaction. If that reply came
//     first, the vote had to wait, and the query is repeated.
//  6. Abort if an explicit tid is not later than the last one. The Python server accepts any.
//
// Finish is a single call. Abort is not awaited, because later messages follow it on the
// connection, and the server aborts by itself on a disconnect. After SendFinish the finish is not
// awaited either, and the next vote succeeds only if it did. Overlapping commits also skip step 5;
// see finish.go.

// maxBatch is how many bytes of a transaction are encoded at a time. It is a little less than the
// buffer that a zeowire.Writer retains.
const maxBatch = 512 << 10

// Vote implements [storage.Txn]. As the contract requires, a conflict that the server has resolved
// is still returned as a [*storage.ConflictError].
func (t *txn) Vote(ctx context.Context) (storage.Vote, error) {
	switch t.state {
	case stateVoted:
		return storage.Vote{}, &storage.TxnStateError{Op: "vote", State: "voted"}
	case stateEnded:
		return storage.Vote{}, &storage.TxnStateError{Op: "vote", State: "ended"}
	}
	if err := t.s.begin(ctx); err != nil {
		t.end()
		return storage.Vote{}, err
	}
	defer t.s.calls.Done()
	if err := t.s.lock(ctx); err != nil {
		t.end()
		return storage.Vote{}, err
	}
	c, err := t.s.connection(ctx)
	if err == nil && c.readOnly { // it changed after Begin
		err = &storage.ReadOnlyError{Storage: t.s.Name()}
	}
	if err != nil {
		t.end()
		<-t.s.commit
		return storage.Vote{}, err
	}
	t.c, t.id = c, c.ids.Add(1)
	vote, err := t.vote(ctx)
	if err != nil {
		if b := t.s.pending; b != nil && !b.started && b.failed() {
			t.s.pending = nil
		}
		t.rollback()
		return storage.Vote{}, err
	}
	t.state = stateVoted
	return vote, nil
}

// lock takes the commit slot.
func (s *Storage) lock(ctx context.Context) error {
	select {
	case s.commit <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-s.closed:
		return storage.ErrClosed
	}
}

// rollback aborts the transaction on the server, whatever its state there, and releases the commit
// slot.
func (t *txn) rollback() {
	c, id := t.c, t.id
	k := c.newCall(zeowire.TPCAbort, nil)
	if c.post(func(w *zeowire.Writer) error {
		return k.encode(w, zeowire.Int(id))
	}, k) == nil {
		// If the abort times out, only closing the connection frees the server's commit lock.
		c.spawn(func() {
			err := c.wait(context.Background(), k)
			if _, late := errors.AsType[*TimeoutError](err); late {
				c.fail(err)
			}
		})
	}
	t.end()
	<-t.s.commit
}

func (t *txn) vote(ctx context.Context) (storage.Vote, error) {
	if err := t.s.checkStartedFinish(ctx, t.c); err != nil {
		return storage.Vote{}, err
	}
	previous := t.s.pending
	// Queries depend on the previous finish, and a new connection is not ordered after it.
	if previous != nil && (previous.c != t.c || t.needsQueries()) {
		if err := t.s.awaitPendingFinish(ctx); err != nil {
			return storage.Vote{}, err
		}
		previous = nil
	}
	if err := t.prepare(ctx); err != nil {
		return storage.Vote{}, err
	}
	var changed, conflicts []storage.OID
	var read []storage.TID
	voted := t.c.newCall(zeowire.Vote, func(v zeowire.Value) (err error) {
		changed, conflicts, read, err = decodeVote(v)
		return err
	})
	voted.mayQueue, voted.extraTime = true, t.extraTime()
	var query *lastTIDQuery
	if !previous.knowsTID() {
		query = t.queryLastAfter(voted)
	}
	voted.follow(ctx) // the server reports the blobs that it receives
	if err := t.sendAll(ctx, voted, query); err != nil {
		return storage.Vote{}, err
	}
	err := t.c.wait(ctx, voted)
	if query != nil && (err != nil || len(conflicts) > 0) {
		t.c.forget(query.call)
	}
	if err != nil {
		return storage.Vote{}, t.outOfOrder(ctx, t.hiddenConflict(ctx, t.voteError(err)))
	}
	if len(conflicts) > 0 {
		return storage.Vote{}, t.conflict(ctx, conflicts[0], read[0])
	}
	var last storage.TID
	if query == nil {
		last = previous.tid // see finish.go
	} else if last, err = t.lastUnderLock(ctx, query); err != nil {
		return storage.Vote{}, err
	}
	if last = t.c.correctLast(last); t.meta.TID != 0 && t.meta.TID <= last {
		return storage.Vote{}, &storage.TIDOrderError{TID: t.meta.TID, Last: last}
	}
	slices.Sort(changed)
	changed = slices.Compact(changed)
	for _, oid := range changed {
		if i, ours := t.changes[oid]; ours && !t.hasUndo {
			return storage.Vote{}, t.conflict(ctx, oid, t.ops[i].tid)
		}
	}
	t.undone = changed
	return storage.Vote{Changed: slices.Clone(changed), Last: last}, nil
}

// These estimate the speed of a Python server on a slow machine.
const (
	perRecord      = time.Millisecond
	bytesPerSecond = 4 << 20
)

// extraTime estimates how much longer than for a small transaction the server needs to vote or
// finish this one.
func (t *txn) extraTime() time.Duration {
	bytes := int64(0)
	for i := range t.ops {
		bytes += int64(len(t.ops[i].data))
		if taken := t.ops[i].upload; taken != nil {
			bytes += taken.blob.Bytes.Size()
		}
		if blob := t.ops[i].blob; blob != nil {
			bytes += blob.size
		}
	}
	return time.Duration(len(t.ops))*perRecord + time.Duration(float64(bytes)/bytesPerSecond*float64(time.Second))
}

// decodeVote decodes the reply to a vote: the oids that the server changed or, with client-side
// conflict resolution, the conflicts.
func decodeVote(v zeowire.Value) (changed, conflicts []storage.OID, read []storage.TID, err error) {
	if v.IsNone() {
		return nil, nil, nil, nil
	}
	items, ok := v.Items()
	if !ok {
		return nil, nil, nil, violation("expected a list")
	}
	for _, item := range items {
		if oid, ok := item.OID(); ok {
			changed = append(changed, oid)
			continue
		}
		field, _ := item.Get("oid")
		oid, ok := field.OID()
		field, _ = item.Get("serials")
		serials, _ := field.Items()
		if !ok || len(serials) != 2 {
			return nil, nil, nil, violation("expected an oid or a conflict")
		}
		tid, _ := serials[1].TID()
		conflicts, read = append(conflicts, oid), append(read, tid)
	}
	return changed, conflicts, read, nil
}

// conflict returns the error for a conflict that the server has resolved or left to the client. The
// server's commit lock is held, or was a moment ago.
func (t *txn) conflict(ctx context.Context, oid storage.OID, read storage.TID) error {
	if err := t.awaitStartedFinish(ctx); err != nil {
		return err
	}
	var committed storage.TID
	answer, err := t.querySerial(ctx, oid, &committed)
	if err == nil {
		err = answer()
	}
	if err != nil {
		return err
	}
	return &storage.ConflictError{OID: oid, Committed: committed, Read: read}
}

// sendAll sends the whole transaction and its vote, followed by last unless that is nil.
func (t *txn) sendAll(ctx context.Context, voted *call, last *lastTIDQuery) error {
	calls := []*call{voted}
	if last != nil {
		calls = append(calls, last.call)
	}
	next := 0
	write := func(w *zeowire.Writer) error {
		for before := w.Len(); next < len(t.ops) && w.Len()-before < maxBatch; next++ {
			if err := t.writeOp(w, &t.ops[next]); err != nil {
				return err
			}
		}
		return nil
	}
	blobs := t.blobs()
	end := func(w *zeowire.Writer) error {
		if next < len(t.ops) || len(blobs) > 0 {
			return nil
		}
		if err := voted.encode(w, zeowire.Int(t.id)); err != nil || last == nil {
			return err
		}
		return last.encode(w)
	}
	claim, err := t.claimUploadSlot(blobs)
	if err != nil {
		return err
	}
	defer claim.release()
	err = t.c.send(ctx, func(w *zeowire.Writer) error {
		return encodeAll(w, t.begin, write, end)
	}, calls...)
	for err == nil && next < len(t.ops) {
		err = t.c.send(ctx, func(w *zeowire.Writer) error { return encodeAll(w, write, end) })
		deadline.Report(ctx) // the queue is limited, so this ends if the server does not read
	}
	if err != nil || len(blobs) == 0 {
		return err
	}
	for i, o := range blobs {
		if i == 0 && claim.pending {
			claim.pending = false
			err = t.endBlob(o)
		} else {
			err = t.upload(ctx, o)
		}
		if err != nil {
			return err
		}
	}
	blobs = nil
	return t.c.send(ctx, end)
}

// blobs returns the stores that have blobs, in reverse order, because the Python server processes
// them from the end of its list.
func (t *txn) blobs() []*op {
	var blobs []*op
	for i := range slices.Backward(t.ops) {
		if t.ops[i].hasBlob() {
			blobs = append(blobs, &t.ops[i])
		}
	}
	return blobs
}

// beginCall returns the tpc_begin call of t.
func (t *txn) beginCall(extension zeowire.Value) zeowire.Message {
	tid := zeowire.None()
	if t.meta.TID != 0 {
		tid = zeowire.TID(t.meta.TID)
	}
	return zeowire.AsyncCall(zeowire.TPCBegin, zeowire.Int(t.id), zeowire.Bytes(t.meta.User), zeowire.Bytes(t.meta.Description),
		extension, tid, zeowire.Text(string(rune(t.meta.Status))))
}

func (t *txn) begin(w *zeowire.Writer) error {
	if t.origin != nil {
		return t.beginForwarded(w)
	}
	extension, pickled := t.extension, zeowire.Bytes(t.meta.Extension)
	known := extension.Kind() == zeowire.KindDict
	switch {
	case known && extension.ReadBy(t.c.encoding, true):
	case t.c.info.python && (!known || t.c.encoding == zeowire.Msgpack): // it would accept the extension, and then fail to iterate over its log
		extension = zeowire.Dict(zeowire.Entry(zeowire.WholeExtension, pickled))
	default:
		extension = pickled
	}
	err := w.Message(t.beginCall(extension))
	if err != nil || t.meta.TID != 0 {
		return err
	}
	// This asks zeoserver for the exclusive commit lock instead of a prepare, as an explicit
	// tid does.
	return w.Message(zeowire.AsyncCall(zeowire.LastTransaction))
}

// writeOp encodes a change. Stores with blobs are sent later.
func (t *txn) writeOp(w *zeowire.Writer, o *op) error {
	switch {
	case o.dropped:
		return nil
	case o.hasBlob() && o.dataTID != 0:
		// A store writes no back pointer. Without one, Python's pack takes an upload that an undo has brought
		// back for garbage. The store supersedes this record.
		return t.writeRestore(w, o, t.meta.TID)
	case o.hasBlob():
		return nil
	}
	oid, serial, id := zeowire.OID(o.oid), zeowire.TID(o.tid), zeowire.Int(t.id)
	switch o.kind {
	case opStore:
		return w.StoreA(o.oid, o.tid, o.data, t.id)
	case opDelete:
		return w.Message(zeowire.AsyncCall(zeowire.DeleteObject, oid, serial, id))
	case opCheck:
		return w.Message(zeowire.AsyncCall(zeowire.CheckCurrentSerial, oid, serial, id))
	case opUndo:
		return w.Message(zeowire.AsyncCall(zeowire.UndoA, zeowire.UndoID(o.tid), id))
	}
	if o.replaces != 0 {
		// Only a restore writes a back pointer, which keeps a pack from removing what an undo has brought
		// back. It then supersedes the store.
		if err := w.StoreA(o.oid, o.replaces, o.data, t.id); err != nil || o.dataTID == 0 {
			return err
		}
	}
	return t.writeRestore(w, o, o.tid)
}

// writeRestore encodes o as a restored record of the transaction tid.
func (t *txn) writeRestore(w *zeowire.Writer, o *op, tid storage.TID) error {
	data, from := zeowire.None(), zeowire.None()
	if o.data != nil {
		data = zeowire.Bytes(o.data)
	}
	if o.dataTID != 0 {
		from = zeowire.TID(o.dataTID)
	}
	return w.Message(zeowire.AsyncCall(zeowire.RestoreA, zeowire.OID(o.oid), zeowire.TID(tid), data, from, zeowire.Int(t.id)))
}

// voteError converts the exception of a vote into an error of the storage contract.
func (t *txn) voteError(err error) error {
	e, ok := errors.AsType[*exceptionError](err)
	if !ok {
		return err
	}
	exc := e.exc
	if c, ok := exc.Conflict(); ok {
		if exc.Class == zeowire.ClassReadConflict {
			return &storage.ReadConflictError{OID: c.OID, Committed: c.Committed, Read: c.Read}
		}
		return &storage.ConflictError{OID: c.OID, Committed: c.Committed, Read: c.Read}
	}
	if failures, ok := exc.UndoFailures(); ok {
		refused := &storage.UndoError{TID: t.firstUndo(), Reason: "rejected by the server"}
		if len(failures) > 0 {
			refused.OID, refused.Reason = failures[0].OID, failures[0].Reason
		}
		return refused
	}
	switch exc.Class {
	case zeowire.ClassPOSKey, zeowire.ClassKeyError:
		if t.hasUndo {
			return &storage.UndoError{TID: t.firstUndo(), Reason: fmt.Sprintf("not found on the server: %v", exc.State())}
		}
		if items, _ := exc.Args.Items(); len(items) > 0 {
			if oid, ok := items[0].OID(); ok {
				return &storage.NotFoundError{OID: oid}
			}
		}
	case zeowire.ClassUndo:
		return &storage.UndoError{TID: t.firstUndo(), Reason: exc.State().String()}
	case zeowire.ClassAwaitsRepair:
		return &storage.UnavailableError{Err: heal.ErrAwaitsRepair}
	}
	return t.c.mapError(zeowire.Vote, err)
}

// hiddenConflict returns the conflict that has caused err, if any, and otherwise err. ZODB raises a
// ValueError while it describes a conflict whose data begins like a class name, but is no pickle.
func (t *txn) hiddenConflict(ctx context.Context, err error) error {
	if e, ok := errors.AsType[*ServerError](err); !ok || !t.c.info.python || e.Class != zeowire.ClassValueError {
		return err
	}
	for _, o := range t.ops {
		name := bytes.IndexByte(o.data[:min(len(o.data), 4)], 'c') >= 0
		if o.kind != opStore || o.dropped || !name || bytes.Count(o.data, []byte("\n")) >= 2 {
			continue
		}
		conflict, ok := errors.AsType[*storage.ConflictError](t.conflict(ctx, o.oid, o.tid))
		if !ok {
			break
		}
		if conflict.Committed != 0 && conflict.Committed != o.tid {
			return conflict
		}
	}
	return err
}

// firstUndo returns the transaction to which an undo error is attributed. The server does not name
// it, and there is rarely more than one.
func (t *txn) firstUndo() storage.TID {
	for _, o := range t.ops {
		if o.kind == opUndo {
			return o.tid
		}
	}
	return 0
}

// lastTIDQuery is a lastTransaction call that is pipelined behind a vote.
type lastTIDQuery struct {
	*call
	early bool        // it was answered before the vote
	floor storage.TID // the last tid that the server had announced by then
	last  storage.TID
}

func (t *txn) queryLastAfter(voted *call) *lastTIDQuery {
	q := &lastTIDQuery{}
	q.call = t.c.newCall(zeowire.LastTransaction, func(v zeowire.Value) (err error) {
		select {
		case <-voted.done:
		default:
			q.early = true
		}
		q.floor = storage.TID(t.c.seen.Load())
		q.last, err = t.s.decodeLastTID(v)
		return err
	})
	return q
}

// lastUnderLock returns the last tid under the commit lock, after a successful vote.
func (t *txn) lastUnderLock(ctx context.Context, q *lastTIDQuery) (storage.TID, error) {
	if err := t.c.wait(ctx, q.call); err != nil {
		return 0, t.c.mapError(q.name, err)
	}
	floor := q.floor
	if t.s.pending != nil { // zeoserver may answer the finish after both calls
		if err := t.s.awaitPendingFinish(ctx); err != nil {
			return 0, err
		}
		floor = max(floor, storage.TID(t.c.seen.Load()))
	}
	if q.early || q.last < floor {
		return t.s.lastTID(ctx, t.c)
	}
	return q.last, nil
}

// outOfOrder converts an unrecognized exception into a *storage.TIDOrderError if the explicit tid
// is not later than the server's last one. The protocol has no exception for that.
func (t *txn) outOfOrder(ctx context.Context, err error) error {
	if _, unknown := errors.AsType[*ServerError](err); !unknown || t.meta.TID == 0 {
		return err
	}
	var last storage.TID
	if b := t.s.pending; b.knowsTID() {
		last = b.tid
	} else if reported, lastErr := t.s.lastTID(ctx, t.c); lastErr == nil {
		last = reported
	}
	if t.meta.TID <= last {
		return &storage.TIDOrderError{TID: t.meta.TID, Last: last}
	}
	return err
}

// maxPrepareQueries limits the concurrent queries of prepare.
const maxPrepareQueries = 64

// recentTIDs holds the most recent tids of the storage. For each restored record that points to
// earlier data, the Python server searches its log backwards and answers nothing meanwhile. An undo
// of a hundred old objects would take minutes, and a copy of the log would never get past it. The
// client therefore sends pointers only to recent transactions, and otherwise stores the data again.
type recentTIDs struct {
	mu   sync.Mutex // guards the fields below
	tids [256]storage.TID
	next int // index in the ring of the next tid
}

func (r *recentTIDs) add(tid storage.TID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tids[r.next] = tid
	r.next = (r.next + 1) % len(r.tids)
}

func (r *recentTIDs) has(tid storage.TID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(r.tids[:], tid)
}

// prepare runs the queries that must precede the vote, many at a time.
func (t *txn) prepare(ctx context.Context) error {
	var waiting []func() error
	answers := func() error {
		for _, answer := range waiting {
			if err := answer(); err != nil {
				return err
			}
			deadline.Report(ctx)
		}
		waiting = waiting[:0]
		return nil
	}
	for i := range t.ops {
		o := &t.ops[i]
		if o.dropped {
			continue
		}
		if o.current {
			answer, err := t.querySerial(ctx, o.oid, &o.tid)
			if err != nil {
				return err
			}
			waiting = append(waiting, answer)
		}
		if o.dataTID != 0 && !t.sendsPointer(o) {
			o.dataTID = 0
		}
		if o.dataTID != 0 {
			answer, err := t.queryData(ctx, o)
			if err != nil {
				return err
			}
			waiting = append(waiting, answer)
		}
		if len(waiting) >= maxPrepareQueries {
			if err := answers(); err != nil {
				return err
			}
		}
	}
	if err := t.findReplaced(ctx); err != nil {
		return err
	}
	return answers()
}

// sendsPointer reports whether the server is to get the back pointer of a restored record.
func (t *txn) sendsPointer(o *op) bool {
	if t.c.info.python {
		return t.s.recent.has(o.dataTID)
	}
	return !o.hasBlob()
}

// needsQueries reports whether prepare may query the server.
func (t *txn) needsQueries() bool {
	return slices.ContainsFunc(t.ops, func(o op) bool { return !o.dropped && (o.current || o.kind == opRestore && o.dataTID != 0) })
}

// querySerial requests the current serial of an object, which is 0 if it never existed. The
// returned function waits for the reply.
func (t *txn) querySerial(ctx context.Context, oid storage.OID, serial *storage.TID) (func() error, error) {
	tid := newFuture(t.c, zeowire.GetTID, decodeSerial)
	k := tid.call
	if err := t.c.start(ctx, k, zeowire.OID(oid)); err != nil {
		return nil, err
	}
	return func() error {
		err := t.c.wait(ctx, k)
		if isNotFound(err) {
			*serial, err = t.lastChange(ctx, oid)
			return err
		}
		if err != nil {
			return t.c.mapError(k.name, err)
		}
		*serial = tid.value
		return nil
	}, nil
}

// lastChange returns the serial of a missing object: the tid that deleted it or undid its creation,
// or 0 if it never existed.
func (t *txn) lastChange(ctx context.Context, oid storage.OID) (storage.TID, error) {
	infos, err := t.c.history(ctx, oid, 1)
	if _, none := errors.AsType[*storage.NotFoundError](err); none {
		return 0, nil
	}
	if err != nil || len(infos) == 0 {
		return 0, err
	}
	return infos[0].TID, nil
}

// queryData clears the pointer of a restored record if the server lacks the data that it points to.
// The Python server would raise an UndoError.
func (t *txn) queryData(ctx context.Context, o *op) (func() error, error) {
	same := false
	k := t.c.newCall(zeowire.LoadBefore, func(v zeowire.Value) error {
		if v.IsNone() {
			return nil
		}
		items, _ := v.Items()
		if len(items) != 3 {
			return violation("expected a 3-tuple")
		}
		data, _ := items[0].Bytes()
		serial, _ := items[1].TID()
		same = serial == o.dataTID && bytes.Equal(data, o.data)
		return nil
	})
	if err := t.c.start(ctx, k, zeowire.OID(o.oid), zeowire.TID(min(o.dataTID, storage.MaxTID-1)+1)); err != nil {
		return nil, err
	}
	return func() error {
		err := t.c.wait(ctx, k)
		if err != nil && !isNotFound(err) {
			return t.c.mapError(k.name, err)
		}
		if !same {
			o.dataTID = 0
		}
		return nil
	}, nil
}
