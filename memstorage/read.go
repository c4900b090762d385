package memstorage

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/storage"
)

// Iterate implements [storage.Storage]. It holds no lock between
// transactions.
func (s *Storage) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		h := s.handle()
		if err := h.rlock(ctx); err != nil {
			yield(nil, err)
			return
		}
		log := h.db.log // its entries never change
		h.db.mu.RUnlock()
		start, _ := findTxn(log, from)
		var cur *transaction
		out := storage.Transaction{Records: func(yield func(storage.Record, error) bool) {
			for i := range cur.records {
				if !yield(cur.records[i].export(), nil) {
					return
				}
			}
		}}
		for _, cur = range log[start:] {
			if cur.TID > through {
				return
			}
			if err := h.alive(ctx); err != nil {
				yield(nil, err)
				return
			}
			out.Meta, out.Size = cur.Meta, cur.bytes
			if !yield(&out, nil) {
				return
			}
		}
	}
}

// alive returns an error if the handle is closed or ctx is done.
func (h *handle) alive(ctx context.Context) error {
	if h.closed.Load() {
		return storage.ErrClosed
	}
	return ctx.Err()
}

// export returns the record as callers see it.
func (rec *record) export() storage.Record {
	out := storage.Record{OID: rec.oid, TID: rec.tid, Data: bytes.Clone(rec.data)}
	if rec.data != nil {
		out.DataTID = rec.dataTID
	}
	if blob := rec.blob; blob != nil {
		out.OpenBlob = func(context.Context) (io.ReadCloser, error) { return openBlob(blob), nil }
	}
	return out
}

// CurrentRecords implements [storage.RecordIterator]. It keeps a list of
// all oids in memory and holds no lock between records.
func (s *Storage) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		h := s.handle()
		if err := h.rlock(ctx); err != nil {
			yield(storage.Record{}, err)
			return
		}
		var oids []storage.OID
		for oid := range h.db.objects {
			if oid >= from {
				oids = append(oids, oid)
			}
		}
		h.db.mu.RUnlock()
		slices.Sort(oids)
		for _, oid := range oids {
			if err := h.rlock(ctx); err != nil {
				yield(storage.Record{}, err)
				return
			}
			rec := h.db.current(oid)
			h.db.mu.RUnlock()
			if rec == nil || rec.data == nil {
				continue
			}
			if !yield(rec.export(), nil) {
				return
			}
		}
	}
}

// OpenBlob implements [storage.BlobLoader].
func (s *Storage) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	h := s.handle()
	if err := h.rlock(ctx); err != nil {
		return nil, err
	}
	rec := h.db.exact(oid, serial)
	h.db.mu.RUnlock()
	if rec == nil || rec.blob == nil {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	return openBlob(rec.blob), nil
}

// History implements [storage.Historian].
func (s *Storage) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	h := s.handle()
	if err := argcheck.HistoryLimit(limit); err != nil {
		return nil, err
	}
	if err := h.rlock(ctx); err != nil {
		return nil, err
	}
	defer h.db.mu.RUnlock()
	obj := h.db.objects[oid]
	if obj == nil {
		return nil, &storage.NotFoundError{OID: oid}
	}
	infos := make([]storage.TxnInfo, 0, min(limit, len(obj.revs)))
	for _, rec := range slices.Backward(obj.revs) {
		if len(infos) == limit {
			break
		}
		if i, found := h.db.find(rec.tid); found {
			info := storage.TxnInfo{Meta: h.db.log[i].Meta}
			if rec.dataTID == 0 { // otherwise a file would store only a back pointer
				info.Size = int64(len(rec.data))
			}
			infos = append(infos, info)
		}
	}
	return infos, nil
}

// UndoLog implements [storage.Undoer]. match is called without any lock
// held.
func (s *Storage) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	h := s.handle()
	if err := checkLimit("undo log", min(skip, limit)); err != nil {
		return nil, err
	}
	if err := h.rlock(ctx); err != nil {
		return nil, err
	}
	log := h.db.log
	h.db.mu.RUnlock()
	var infos []storage.TxnInfo
	for _, txn := range slices.Backward(log) {
		if len(infos) >= limit {
			break
		}
		if err := h.alive(ctx); err != nil {
			return nil, err
		}
		if txn.Status != storage.StatusNormal {
			continue
		}
		info := storage.TxnInfo{Meta: txn.Meta, Size: txn.bytes - trailerBytes}
		if match != nil && !match(info) {
			continue
		}
		if skip > 0 {
			skip--
			continue
		}
		infos = append(infos, info)
	}
	return infos, nil
}

func checkLimit(op string, n int) error {
	if n < 0 {
		return &storage.InvalidError{Op: op, Reason: fmt.Sprintf("negative count: %d", n)}
	}
	return nil
}

// Size implements [storage.Sizer]. The size is that of a FileStorage with
// the same log, excluding blobs.
func (s *Storage) Size(ctx context.Context) (objects, size int64, err error) {
	h := s.handle()
	if err := h.rlock(ctx); err != nil {
		return 0, 0, err
	}
	defer h.db.mu.RUnlock()
	return h.db.live, h.db.bytes, nil
}

// subscription is one call of Subscribe.
type subscription struct {
	h      *handle
	notify func(storage.Invalidation)
}

// Subscribe implements [storage.Notifier]. It reports each transaction
// committed through another handle before that transaction's Finish returns.
// notify must not call cancel.
func (s *Storage) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	h := s.handle()
	sub := &subscription{h: h, notify: notify}
	h.db.subsMu.Lock()
	defer h.db.subsMu.Unlock()
	if !h.closed.Load() { // Close removes subscriptions after it has set closed
		h.db.subs = append(h.db.subs, sub)
	}
	return func() { h.db.unsubscribe(func(other *subscription) bool { return other == sub }) }
}

func (db *database) unsubscribe(remove func(*subscription) bool) {
	db.subsMu.Lock()
	defer db.subsMu.Unlock()
	db.subs = slices.DeleteFunc(db.subs, remove)
}

// notify reports t to the subscribers of other handles. The caller holds the commit lock.
func (db *database) notify(t *txn) {
	db.subsMu.Lock()
	defer db.subsMu.Unlock()
	for _, sub := range db.subs {
		if sub.h == t.h {
			continue
		}
		oids := make([]storage.OID, len(t.records)) // a copy, because a subscriber may keep it
		for i := range t.records {
			oids[i] = t.records[i].oid
		}
		sub.notify(storage.Invalidation{TID: t.TID, OIDs: oids})
	}
}
