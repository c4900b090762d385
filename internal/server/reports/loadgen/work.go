package loadgen

import (
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// client is a connection and its worker. It never blocks by itself, so that a few threads can drive
// many clients.
type client struct {
	*conn
	worker
}

// worker runs operations on a connection, sequentially in each of its slots.
type worker interface {
	// start writes the first requests.
	start(now time.Time) error
	// answer processes a reply and writes the next request. It starts a new operation only if more
	// is set.
	answer(id zeowire.ID, v zeowire.Value, now time.Time, more bool) error
}

// take passes all buffered replies to the worker, which starts no operation after until.
func (c client) take(until time.Time) error {
	now := time.Now()
	for {
		body, ok := c.frame()
		if !ok {
			return nil
		}
		id, v, answers, err := c.reply(body)
		if err == nil && answers {
			err = c.answer(id, v, now, now.Before(until))
		}
		if err != nil {
			return err
		}
	}
}

// work runs at least one operation, and more until the given time. It blocks.
func (c client) work(until time.Time) error {
	err := c.start(time.Now())
	for err == nil && c.waiting > 0 {
		if err = c.flush(); err != nil {
			break
		}
		if err = c.read(); err != nil {
			break
		}
		err = c.take(until)
	}
	return err
}

// reads chooses the objects to load.
type reads struct {
	oids []storage.OID
	next int
}

// write writes a request for the next object.
func (r *reads) write(c *conn, id int64) error {
	oid := r.oids[r.next%len(r.oids)]
	r.next += 7 // differs from the order in which they were stored
	return c.out.LoadBefore(zeowire.IntID(id), oid, storage.MaxTID)
}

// loader loads objects. The id of each request is the number of its slot.
type loader struct {
	*conn
	reads
}

func newLoader(c *conn, r reads, inFlight int) *loader {
	c.begun = make([]time.Time, inFlight)
	return &loader{conn: c, reads: r}
}

func (l *loader) start(now time.Time) error {
	for slot := range l.begun {
		if err := l.load(slot, now); err != nil {
			return err
		}
	}
	return nil
}

func (l *loader) load(slot int, now time.Time) error {
	l.begin(slot, now)
	return l.write(l.conn, int64(slot)+1)
}

func (l *loader) answer(id zeowire.ID, _ zeowire.Value, now time.Time, more bool) error {
	n, ok := id.Int()
	if !ok || n < 1 || n > int64(len(l.begun)) {
		return fmt.Errorf("unexpected reply id %v", id)
	}
	slot := int(n) - 1
	l.end(slot, now)
	if !more {
		return nil
	}
	return l.load(slot, now)
}

// writer commits transactions of its own objects, so that writers never conflict.
type writer struct {
	*conn
	data   []byte
	oids   []storage.OID
	serial storage.TID // shared by all its objects
	txns   int64

	loads  int // loads before each transaction
	loaded int
	reads  reads
	phase  phase
}

// phase is what a writer waits for.
type phase int

const (
	loading phase = iota
	voting
	finishing
)

func newWriter(c *conn, recordBytes int) *writer {
	c.begun = make([]time.Time, 1)
	return &writer{conn: c, data: record(recordBytes)}
}

// own allocates n new oids for the writer.
func (w *writer) own(n int) error {
	w.oids, w.serial = nil, 0
	for len(w.oids) < n {
		v, err := w.call(zeowire.NewOIDs, zeowire.Int(int64(min(n-len(w.oids), 100))))
		if err != nil {
			return err
		}
		items, _ := v.Items()
		if len(items) == 0 {
			return fmt.Errorf("new_oids: %v", v)
		}
		for _, item := range items {
			oid, ok := item.OID()
			if !ok {
				return fmt.Errorf("new_oids: %v", item)
			}
			w.oids = append(w.oids, oid)
		}
	}
	w.oids = w.oids[:n]
	return nil
}

func (w *writer) start(now time.Time) error {
	w.begin(0, now)
	w.loaded = 0
	return w.proceed()
}

// proceed writes the next load, or the transaction.
func (w *writer) proceed() error {
	if w.loaded < w.loads {
		w.phase = loading
		w.loaded++
		w.calls++
		return w.reads.write(w.conn, w.calls)
	}
	w.phase = voting
	return w.store()
}

func (w *writer) answer(_ zeowire.ID, v zeowire.Value, now time.Time, more bool) error {
	switch w.phase {
	case loading:
		return w.proceed()
	case voting:
		w.phase = finishing
		_, err := w.request(zeowire.TPCFinish, zeowire.Int(w.txns))
		return err
	}
	tid, ok := v.TID()
	if !ok {
		return fmt.Errorf("tpc_finish: %v", v)
	}
	w.serial = tid
	w.end(0, now)
	if !more {
		return nil
	}
	return w.start(now)
}

// store writes a transaction with all the objects. Begin, stores and vote are pipelined.
func (w *writer) store() error {
	w.txns++
	txn := zeowire.Int(w.txns)
	begin := zeowire.AsyncCall(zeowire.TPCBegin, txn, zeowire.Bytes(nil), zeowire.Bytes(nil), zeowire.Dict(), zeowire.None(), zeowire.Text(" "))
	if err := w.out.Message(begin); err != nil {
		return err
	}
	for _, oid := range w.oids {
		if err := w.out.StoreA(oid, w.serial, w.data, w.txns); err != nil {
			return err
		}
	}
	_, err := w.request(zeowire.Vote, txn)
	return err
}
