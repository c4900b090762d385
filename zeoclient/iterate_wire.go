package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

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
