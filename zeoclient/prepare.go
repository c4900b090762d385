package zeoclient

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// maxPrepareQueries is how many questions of prepare are under way at the same time.
const maxPrepareQueries = 64

// recentTIDs are the last transactions of a storage. Python's server looks for the one whose data a
// restored record repeats from the end of its log on, for each record anew, and answers nobody
// meanwhile. An undo of a hundred objects that had been as they were for years would take minutes,
// and a copy of the log would never get past it. So only these are pointed to there: else the
// data are stored again.
type recentTIDs struct {
	mu   sync.Mutex // guards the fields below
	tids [256]storage.TID
	next int // the place of the next one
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

// prepare asks for what must be known before, many questions at a time.
func (t *txn) prepare(ctx context.Context) error {
	var waiting []func() error
	answers := func() error {
		for _, answer := range waiting {
			if err := answer(); err != nil {
				return err
			}
		}
		waiting = waiting[:0]
		return nil
	}
	for i := range t.ops {
		o := &t.ops[i]
		var answer func() error
		var err error
		switch {
		case o.dropped:
		case o.current:
			answer, err = t.querySerial(ctx, o.oid, &o.tid)
		case o.kind == opRestore && o.dataTID != 0 && t.c.info.python && !t.s.recent.has(o.dataTID):
			o.dataTID = 0
		case o.kind == opRestore && o.dataTID != 0:
			answer, err = t.queryData(ctx, o)
		}
		if err != nil {
			return err
		}
		if answer != nil {
			waiting = append(waiting, answer)
		}
		if len(waiting) == maxPrepareQueries {
			if err := answers(); err != nil {
				return err
			}
		}
	}
	return answers()
}

// needsQueries tells whether prepare has a question.
func (t *txn) needsQueries() bool {
	return slices.ContainsFunc(t.ops, func(o op) bool { return !o.dropped && (o.current || o.kind == opRestore && o.dataTID != 0) })
}

// querySerial asks for an object's current serial, 0 if the server knows no such object.
// The function it returns waits for the answer.
func (t *txn) querySerial(ctx context.Context, oid storage.OID, serial *storage.TID) (func() error, error) {
	var tid storage.TID
	k := t.c.newCall(zeowire.GetTID, func(v zeowire.Value) error {
		var ok bool
		if tid, ok = v.TID(); !ok {
			return violation("expected a tid")
		}
		return nil
	})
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
		*serial = tid
		return nil
	}, nil
}

// lastChange returns the serial of an object that the server says is not there: that of
// its deletion, or of the undoing of its creation; 0 if it never was there.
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

// queryData drops a restored record's pointer if the data that it points to is not
// there: Python's server raises an UndoError for an unknown transaction.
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
