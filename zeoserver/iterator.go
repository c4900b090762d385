package zeoserver

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Python's client gives back its iterators only when it ends a transaction, so that a program
// that reads the first record of each transaction leaves one behind for each. Therefore only
// the last ones that were used hold anything of the storage. The others are parked: they know
// where they are, and go on from there.

const (
	maxLive      = 16  // iterators of a connection that are not parked
	iteratorCost = 256 // bytes of one that is
)

// iterators are those of a connection. They belong to its slow lane, and to the end
// of the connection after it.
type iterators struct {
	memory *memoryBudget // of all connections
	next   int64
	all    map[int64]*iterator
	live   []*iterator // the one that was used last is the last one
	cursor *recordCursor
}

func (it *iterators) init(m *memoryBudget) { it.memory, it.all = m, make(map[int64]*iterator) }

func (it *iterators) close() {
	for id := range it.all {
		it.drop(id)
	}
	it.cursor.close()
	it.cursor = nil
}

func (it *iterators) drop(id int64) {
	if i, ok := it.all[id]; ok {
		it.park(i)
		delete(it.all, id)
		it.memory.charge(-iteratorCost)
	}
}

func (it *iterators) add(i *iterator) (int64, error) {
	if !it.memory.tryCharge(iteratorCost) {
		return 0, storageError(fmt.Errorf("cannot open more than %d iterators: client-memory allows %d bytes", len(it.all), it.memory.limit))
	}
	id := it.next
	it.next++
	it.all[id] = i
	return id, nil
}

// iterator goes over the transactions from one to another, or over the records of one
// transaction. The latter has an iteration of its own, since a Transaction is valid only as
// long as its iterator stands still.
type iterator struct {
	records       bool
	from, through storage.TID
	last          storage.TID // of the transaction that was returned last, if any
	started       bool
	returned      int // records that were returned

	// Nil while it is parked; the second pair also before the first record.
	pull       func() (*storage.Transaction, error, bool)
	stop       func()
	pullRecord func() (storage.Record, error, bool)
	stopRecord func()
}

// park gives back what i holds of the storage.
func (it *iterators) park(i *iterator) {
	if i.stopRecord != nil {
		i.stopRecord()
	}
	if i.stop != nil {
		i.stop()
		it.live = slices.DeleteFunc(it.live, func(other *iterator) bool { return other == i })
	}
	i.pull, i.stop, i.pullRecord, i.stopRecord = nil, nil, nil, nil
}

// resume has i ready to go on.
func (c *conn) resume(i *iterator) {
	it := &c.iterators
	if i.pull == nil {
		if len(it.live) == maxLive {
			it.park(it.live[0])
		}
		from := i.from
		if i.started {
			from = i.last + 1
		}
		i.pull, i.stop = iter.Pull2(c.store.storage.Iterate(c.ctx, from, i.through))
	} else {
		it.live = slices.DeleteFunc(it.live, func(other *iterator) bool { return other == i })
	}
	it.live = append(it.live, i)
}

func (c *conn) iteratorStart(k call, args *arguments) error {
	from, through := args.tidOr(0, 0), args.tidOr(1, storage.MaxTID)
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() {
		id, err := c.iterators.add(&iterator{from: from, through: through})
		k.finish(zeowire.Int(id), err)
	})
}

func (c *conn) iteratorNext(k call, args *arguments) error {
	id := args.int(0)
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() { k.finish(c.nextTransaction(id)) })
}

func (c *conn) nextTransaction(id int64) (zeowire.Value, error) {
	it, ok := c.iterators.all[id]
	if !ok {
		return zeowire.Value{}, zeowire.KeyError(zeowire.Int(id))
	}
	if it.records {
		return zeowire.Value{}, zeowire.NewException(zeowire.ClassAttributeError, zeowire.Text("not a transaction iterator"))
	}
	if it.started && it.last == storage.MaxTID {
		c.iterators.drop(id)
		return zeowire.None(), nil
	}
	c.resume(it)
	txn, err, ok := it.pull()
	if err != nil || !ok {
		c.iterators.drop(id)
		return zeowire.None(), err
	}
	it.last, it.started = txn.TID, true
	return zeowire.Tuple(
		zeowire.TID(txn.TID), zeowire.Text(string(rune(cmp.Or(txn.Status, storage.StatusNormal)))),
		zeowire.Bytes(txn.User), zeowire.Bytes(txn.Description), c.iteratorExtension(txn.Meta),
	), nil
}

func (c *conn) iteratorRecordStart(k call, args *arguments) error {
	id, tid := args.int(0), args.tid(1)
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() {
		rid, err := c.startRecords(id, tid)
		k.finish(zeowire.Int(rid), err)
	})
}

func (c *conn) startRecords(id int64, tid storage.TID) (int64, error) {
	it, ok := c.iterators.all[id]
	if !ok || it.records || !it.started {
		return 0, zeowire.KeyError(zeowire.Int(id))
	}
	if it.last != tid {
		return 0, zeowire.NewException(zeowire.ClassException,
			zeowire.Text("Out-of-order request for record iterator for transaction "+tid.String()))
	}
	return c.iterators.add(&iterator{records: true, from: tid, through: tid})
}

func (c *conn) iteratorRecordNext(k call, args *arguments) error {
	id := args.int(0)
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() { k.finish(c.nextRecord(id)) })
}

func (c *conn) nextRecord(id int64) (zeowire.Value, error) {
	r, ok := c.iterators.all[id]
	if !ok || !r.records {
		return zeowire.Value{}, zeowire.KeyError(zeowire.Int(id))
	}
	rec, err, ok := c.pullRecord(r)
	if err != nil || !ok {
		c.iterators.drop(id)
		return zeowire.None(), err
	}
	data, dataTID := zeowire.None(), zeowire.None()
	if rec.Data != nil {
		data = zeowire.Bytes(rec.Data)
	}
	if rec.DataTID != 0 {
		dataTID = zeowire.TID(rec.DataTID)
	}
	return zeowire.Tuple(zeowire.OID(rec.OID), zeowire.TID(rec.TID), data, dataTID), nil
}

// pullRecord returns the next record of r. False: there is none, or its transaction was
// packed away meanwhile.
func (c *conn) pullRecord(r *iterator) (rec storage.Record, err error, ok bool) {
	c.resume(r)
	skip := 0
	if r.pullRecord == nil {
		txn, err, ok := r.pull()
		if err != nil || !ok {
			return rec, err, false
		}
		r.pullRecord, r.stopRecord = iter.Pull2(txn.Records)
		skip = r.returned
	}
	for ; skip >= 0; skip-- {
		if rec, err, ok = r.pullRecord(); err != nil || !ok {
			return rec, err, false
		}
	}
	r.returned++
	return rec, nil, true
}

// iteratorGC drops iterators; those that are gone already are fine.
func (c *conn) iteratorGC(k call, args *arguments) error {
	items, ok := args.at(0).Items()
	if !ok {
		args.typeError(0, "a list")
		return args.err
	}
	ids := make([]int64, 0, len(items))
	for _, item := range items {
		if id, ok := item.Int(); ok {
			ids = append(ids, id)
		}
	}
	// The list may be long: there is one in memory.
	if err := c.acquire(c.gcSlot); err != nil {
		return err
	}
	return c.slowLane.add(k.method, func() {
		defer func() { <-c.gcSlot }()
		for _, id := range ids {
			c.iterators.drop(id)
		}
		k.finish(zeowire.None(), nil)
	})
}

// recordCursor remembers where record_iternext is: clients ask for one record after
// the other, each time with the oid that they were told is next.
type recordCursor struct {
	created time.Time
	last    storage.TID // published when it began
	next    storage.Record
	pull    func() (storage.Record, error, bool)
	stop    func()
}

// cursorAge is for how long a cursor goes on beside commits: a new one costs more than a
// step, but only it finds the objects that have come since.
const cursorAge = time.Second

func (r *recordCursor) close() {
	if r != nil {
		r.stop()
	}
}

func (c *conn) recordIternext(k call, args *arguments) error {
	var from storage.OID
	first := !args.has(0)
	if !first {
		from = args.oid(0)
	}
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() {
		k.replyLatest(func() (latestReply, error) { return c.nextCurrent(from, first) })
	})
}

func (c *conn) nextCurrent(from storage.OID, first bool) (latestReply, error) {
	cur, err := c.takeCursor(from, first)
	if cur == nil && err == nil {
		if cur, err = c.newCursor(from); cur == nil && err == nil {
			err = zeowire.ValueError("iternext: no record at or after " + from.String())
		}
	}
	if err != nil {
		return latestReply{}, err
	}
	rec := cur.next
	next, err, ok := cur.pull()
	if err != nil {
		cur.close()
		return latestReply{}, err
	}
	if !ok {
		cur.close()
		if cur, err = c.newerCursor(cur.last, rec.OID); err != nil {
			return latestReply{}, err
		}
	} else {
		cur.next = next
	}
	after := zeowire.None()
	if c.iterators.cursor = cur; cur != nil {
		after = zeowire.OID(cur.next.OID)
	}
	return latestReply{zeowire.Tuple(zeowire.OID(rec.OID), zeowire.TID(rec.TID), zeowire.Bytes(rec.Data), after), rec.OID, rec.TID}, nil
}

// newerCursor returns one that goes on after an oid with what was committed since last, nil
// if there is nothing.
func (c *conn) newerCursor(last storage.TID, after storage.OID) (*recordCursor, error) {
	if last == c.store.publisher.lastTID() || after == math.MaxUint64 {
		return nil, nil
	}
	return c.newCursor(after + 1)
}

// takeCursor returns the cursor of the call before, nil if it is of no use now.
func (c *conn) takeCursor(from storage.OID, first bool) (*recordCursor, error) {
	cur := c.iterators.cursor
	c.iterators.cursor = nil
	if cur == nil {
		return nil, nil
	}
	changed := cur.last != c.store.publisher.lastTID()
	if first || cur.next.OID != from || changed && c.srv.cfg.Clock().Sub(cur.created) >= cursorAge {
		cur.close()
		return nil, nil
	}
	if !changed {
		return cur, nil
	}
	rev, err := c.store.storage.LoadBefore(c.ctx, from, storage.MaxTID) // it was read a call ago
	if err == nil {
		cur.next.Data, cur.next.TID = rev.Data, rev.Serial
		return cur, nil
	}
	cur.close()
	if _, deleted := errors.AsType[*storage.NotFoundError](err); deleted {
		err = nil
	}
	return nil, err
}

// newCursor returns one at the first object at or after from, nil if there is none.
func (c *conn) newCursor(from storage.OID) (*recordCursor, error) {
	records, err := storage.Can[storage.RecordIterator](c.store.storage)
	if err != nil {
		return nil, err
	}
	cur := &recordCursor{created: c.srv.cfg.Clock(), last: c.store.publisher.lastTID()}
	cur.pull, cur.stop = iter.Pull2(records.CurrentRecords(c.ctx, from))
	rec, err, ok := cur.pull()
	if err != nil || !ok {
		cur.close()
		return nil, err
	}
	cur.next = rec
	return cur, nil
}
