package memstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// lockLog acquires the locks for rewriting the log, and returns a function that releases them.
func (h *handle) lockLog(ctx context.Context) (unlock func(), err error) {
	if err := h.take(ctx, h.db.packing); err != nil {
		return nil, err
	}
	if err := h.take(ctx, h.db.commit); err != nil {
		<-h.db.packing
		return nil, err
	}
	return func() {
		<-h.db.commit
		<-h.db.packing
	}, nil
}

// TruncateAfter implements [storage.Truncater]. It keeps no copy of the
// removed transactions.
func (s *Storage) TruncateAfter(ctx context.Context, tid, last storage.TID) error {
	h := s.handle()
	unlock, err := h.lockLog(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	db := h.db
	if last != db.last {
		return &storage.TIDOrderError{TID: last, Last: db.last}
	}
	keep, _ := db.find(min(tid, storage.MaxTID) + 1)
	db.mu.Lock()
	defer db.mu.Unlock()
	removed := db.log[keep:]
	db.log = slices.Clone(db.log[:keep]) // an iteration may be reading the original
	db.rewrites++
	for _, txn := range slices.Backward(removed) {
		for i := range txn.records {
			db.dropLast(txn.records[i].oid)
		}
		db.bytes -= txn.bytes
	}
	db.last = 0
	if keep > 0 {
		db.last = db.log[keep-1].TID
	}
	db.packed = min(db.packed, db.last)
	db.truncations.Add(1)
	return nil
}

// dropLast removes the last revision of oid. The caller holds mu.
func (db *database) dropLast(oid storage.OID) {
	obj := db.objects[oid]
	n := len(obj.revs) - 1
	if obj.revs[n].data != nil {
		db.live--
	}
	obj.revs[n] = nil // for the garbage collector
	obj.revs = obj.revs[:n]
	if n == 0 {
		delete(db.objects, oid)
	} else if obj.revs[n-1].data != nil {
		db.live++
	}
}
