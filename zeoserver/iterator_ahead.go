package zeoserver

import (
	"bytes"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A client makes at least four calls for each transaction. For a small one, waking the slow lane and starting an
// iteration for its records cost many times as much as reading it. While a client reads small transactions, its iterator
// therefore reads ahead, and the connection's reader answers from memory. A record iterator does the same within a large
// transaction.

const (
	aheadBytes    = 32 << 10 // that an iterator reads ahead, and the limit of a small transaction's records
	aheadOverhead = 128      // bytes counted for each transaction and record
)

// aheadTxn is a transaction that an iterator has read.
type aheadTxn struct {
	storage.Meta
	records []storage.Record
	whole   bool // whether records has them all
}

// lookahead is what an iterator has read and not yet passed. Parking discards it.
type lookahead struct {
	enabled bool     // the last transaction whose records were read was small
	current aheadTxn // the last one returned
	next    []aheadTxn
	records []storage.Record // of a record iterator
	err     error            // follows next or records
}

// useIterators queues a call that uses the iterators.
func (c *conn) useIterators(k call, run func()) error {
	c.iterators.queued.Add(1)
	return c.slowLane.add(k.method, func() {
		defer c.iterators.queued.Add(-1)
		run()
	})
}

// stepIterator replies with the result of step. It runs that at once if no call precedes it, and inMemory reports that
// the iterator needs no storage for it.
func (c *conn) stepIterator(k call, id int64, inMemory func(*iterator) bool, step func() (zeowire.Value, error)) error {
	if c.iterators.queued.Load() == 0 {
		if it, ok := c.iterators.all[id]; ok && inMemory(it) {
			v, err := step()
			if err == nil {
				k.replyFromReader(v)
			}
			return err
		}
	}
	return c.useIterators(k, func() { k.finish(step()) })
}

func (i *iterator) hasNextInMemory() bool { return len(i.ahead.next) > 0 }

// hasNextRecordInMemory is false for a large record, whose reply must wait for space.
func (i *iterator) hasNextRecordInMemory() bool {
	if own := i.ahead.records; len(own) > 0 {
		return len(own[0].Data) <= aheadBytes
	}
	return i.hasRecordsInMemory()
}

// hasRecordsInMemory reports whether i is a record iterator whose records its parent holds.
func (i *iterator) hasRecordsInMemory() bool {
	if !i.mayReadAhead() || i.stop != nil {
		return false
	}
	held := &i.parent.ahead.current
	return held.whole && held.TID == i.from
}

// mayReadAhead reports whether i is a record iterator that would yield the same records as its parent's iteration.
func (i *iterator) mayReadAhead() bool {
	return i.records && !i.blobFlags && !i.intact && !i.parent.headersOnly
}

// pullTransaction returns the next transaction of i, which must not be parked.
func (i *iterator) pullTransaction() (_ storage.Meta, _ error, ok bool) {
	a := &i.ahead
	if len(a.next) == 0 && a.err == nil {
		i.readAhead()
	}
	if len(a.next) == 0 {
		return storage.Meta{}, a.err, false
	}
	a.current, a.next = a.next[0], a.next[1:]
	return a.current.Meta, nil, true
}

// readAhead reads the next transaction, and continues while they are small.
func (i *iterator) readAhead() {
	a := &i.ahead
	a.next = nil // its array still holds the transactions that were returned
	for size := 0; size < aheadBytes; {
		txn, err, ok := i.pull()
		if err != nil || !ok {
			a.err = err
			return
		}
		t := aheadTxn{Meta: txn.Meta}
		t.User, t.Description, t.Extension = bytes.Clone(t.User), bytes.Clone(t.Description), bytes.Clone(t.Extension)
		size += aheadOverhead + len(t.User) + len(t.Description) + len(t.Extension)
		if a.enabled && txn.Size <= aheadBytes && !checksum.IsDamaged(uint64(t.TID), t.Extension) {
			size += t.readRecords(txn)
		}
		a.next = append(a.next, t)
		if !t.whole {
			a.enabled = false
			return
		}
	}
}

// readRecords keeps the records of txn if it is small, and returns their size. It leaves errors to the record iterator.
func (t *aheadTxn) readRecords(txn *storage.Transaction) (size int) {
	var records []storage.Record
	for rec, err := range txn.Records {
		size += aheadOverhead + len(rec.Data)
		if err != nil || size > aheadBytes {
			return 0
		}
		records = append(records, rec)
	}
	t.records, t.whole = records, true
	return size
}

// readRecordsAhead reads the next record of r. It continues unless the client may want only the first few.
func (c *conn) readRecordsAhead(r *iterator) {
	a := &r.ahead
	a.records = nil // its array still holds the records that were returned
	for size := 0; size < aheadBytes; {
		rec, err, ok := c.readRecord(r)
		if err != nil || !ok {
			a.err = err
			return
		}
		a.records = append(a.records, rec)
		if len(r.returned) < deepRecords {
			return
		}
		size += aheadOverhead + len(rec.Data)
	}
}
