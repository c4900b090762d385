package zeoserver

import (
	"errors"
	"iter"
	"math"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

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
