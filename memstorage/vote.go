package memstorage

import (
	"bytes"
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Vote implements storage.Txn.
func (t *txn) Vote(ctx context.Context) (storage.Vote, error) {
	if err := t.usable(ctx, "vote"); err != nil {
		if t.state == stateOpen {
			t.end()
		}
		return storage.Vote{}, err
	}
	db := t.h.db
	if err := t.h.take(ctx, db.commit); err != nil {
		t.end()
		return storage.Vote{}, err
	}
	last := db.last // the holder of the commit lock may read without mu
	err := t.prepare()
	if err == nil {
		err = t.enter()
	}
	if err != nil {
		<-db.commit
		t.end()
		return storage.Vote{}, err
	}
	t.state = stateVoted
	return storage.Vote{Changed: t.changed, Last: last, TID: t.TID}, nil
}

// enter registers t so that Close can abort it. It fails if the handle is already closed.
func (t *txn) enter() error {
	db := t.h.db
	db.mu.Lock()
	defer db.mu.Unlock()
	if t.h.closed.Load() {
		return storage.ErrClosed
	}
	db.voted = t
	return nil
}

// prepare validates the transaction and converts its staged changes to log records. The caller
// holds the commit lock.
func (t *txn) prepare() error {
	db := t.h.db
	if t.TID == 0 {
		t.TID = storage.NextTID(t.h.clock(), db.last)
	}
	if t.TID <= db.last || t.TID >= storage.MaxTID {
		return &storage.TIDOrderError{TID: t.TID, Last: db.last}
	}
	if t.dirty {
		return t.merge()
	}
	for i := range t.records {
		if err := t.depend(i); err != nil {
			return err
		}
		if err := t.admit(&t.records[i]); err != nil {
			return err
		}
	}
	return t.depend(len(t.records))
}

// depend runs the remaining read checks that were staged before record n.
func (t *txn) depend(n int) error {
	for ; len(t.checks) > 0 && t.checks[0].after <= n; t.checks = t.checks[1:] {
		c := t.checks[0]
		cur := t.h.db.current(c.oid)
		if cur == nil || cur.data == nil {
			return &storage.NotFoundError{OID: c.oid}
		}
		if cur.tid != c.serial {
			return &storage.ReadConflictError{OID: c.oid, Committed: cur.tid, Read: c.serial}
		}
	}
	return nil
}

// admit validates a staged record other than an undo, and gives it its final form.
func (t *txn) admit(rec *record) error {
	db := t.h.db
	cur := db.current(rec.oid)
	if cur == nil {
		t.fresh++
	}
	switch rec.kind {
	case kindStore:
		if cur != nil && cur.tid != rec.tid {
			return &storage.ConflictError{OID: rec.oid, Committed: cur.tid, Read: rec.tid}
		}
	case kindDelete:
		if cur == nil {
			return &storage.NotFoundError{OID: rec.oid}
		}
		if cur.tid != rec.tid {
			return &storage.ConflictError{OID: rec.oid, Committed: cur.tid, Read: rec.tid}
		}
	case kindRestore:
		if src := db.exact(rec.oid, rec.dataTID); src == nil || rec.data == nil || !bytes.Equal(src.data, rec.data) {
			rec.dataTID = 0
		}
	}
	rec.tid = t.TID
	return nil
}

// merge prepares a transaction that has undos, or whose oids are not ascending and so may repeat.
// The last change of each oid wins.
func (t *txn) merge() error {
	m := merged{records: make([]record, 0, len(t.records)), at: make(map[storage.OID]int, len(t.records))}
	for i := range t.records {
		if err := t.depend(i); err != nil {
			return err
		}
		rec := &t.records[i]
		if rec.kind == kindUndo {
			if err := t.undo(rec.tid, &m); err != nil {
				return err
			}
			continue
		}
		if err := t.admit(rec); err != nil {
			return err
		}
		m.put(*rec)
	}
	if err := t.depend(len(t.records)); err != nil {
		return err
	}
	t.records = m.records
	t.first[0] = record{}
	for i := range m.records {
		if m.records[i].kind == kindUndone {
			t.changed = append(t.changed, m.records[i].oid)
		}
	}
	slices.Sort(t.changed)
	return nil
}

// merged collects records, one for each oid.
type merged struct {
	records []record
	at      map[storage.OID]int
}

func (m *merged) put(rec record) {
	if i, again := m.at[rec.oid]; again {
		m.records[i] = rec
		return
	}
	m.at[rec.oid] = len(m.records)
	m.records = append(m.records, rec)
}

// undo adds to m the state that each object changed by transaction tid had before it. It follows
// the rules of ZODB's FileStorage, without conflict resolution.
func (t *txn) undo(tid storage.TID, m *merged) error {
	db := t.h.db
	i, found := db.find(tid)
	if !found {
		return &storage.UndoError{TID: tid, Reason: "no such transaction"}
	}
	target := db.log[i]
	if target.Status != storage.StatusNormal {
		return &storage.UndoError{TID: tid, Reason: "the transaction has been packed"}
	}
	for i := range target.records {
		rec := &target.records[i]
		obj := db.objects[rec.oid]
		cur := obj.revs[len(obj.revs)-1]
		if i, staged := m.at[rec.oid]; staged {
			cur = &m.records[i]
		}
		if !unchanged(rec, cur) {
			return &storage.UndoError{TID: tid, OID: rec.oid, Reason: "a later transaction changed the object"}
		}
		undone := record{oid: rec.oid, tid: t.TID, kind: kindUndone}
		if n := obj.search(tid); n > 0 { // otherwise the creation is undone
			undone.repeat(obj.revs[n-1])
		}
		m.put(undone)
	}
	return nil
}

// unchanged reports whether cur is rec, repeats it, or has the same data. Two deletions are equal
// only if one repeats the other, because the object may have existed in between.
func unchanged(rec, cur *record) bool {
	return cur == rec || cur.dataTID == rec.tid ||
		rec.data != nil && cur.data != nil && bytes.Equal(rec.data, cur.data)
}

// repeat makes rec a copy of an earlier record of its object.
func (rec *record) repeat(earlier *record) {
	rec.data, rec.blob, rec.dataTID = earlier.data, earlier.blob, earlier.tid
	if earlier.data != nil && earlier.dataTID != 0 {
		rec.dataTID = earlier.dataTID
	}
}

// current returns the last revision of oid, or nil if there is none. Callers of current, exact and
// find hold the commit lock or mu.
func (db *database) current(oid storage.OID) *record {
	if obj := db.objects[oid]; obj != nil {
		return obj.revs[len(obj.revs)-1]
	}
	return nil
}

// exact returns the revision of oid that transaction tid wrote, nil if none.
func (db *database) exact(oid storage.OID, tid storage.TID) *record {
	if tid == 0 {
		return nil
	}
	if rec, _ := db.objects[oid].before(tid + 1); rec != nil && rec.tid == tid {
		return rec
	}
	return nil
}

// find returns where transaction tid is in the log, or would be.
func (db *database) find(tid storage.TID) (int, bool) { return findTxn(db.log, tid) }

func findTxn(log []*transaction, tid storage.TID) (int, bool) {
	return slices.BinarySearchFunc(log, tid, func(t *transaction, tid storage.TID) int {
		switch {
		case t.TID < tid:
			return -1
		case t.TID > tid:
			return 1
		}
		return 0
	})
}

// Reserve implements [storage.Reserver].
func (s *Storage) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, _ int64) (storage.Reservation, error) {
	h := s.handle()
	if voter != storage.Storage(s) {
		return storage.Reservation{}, &storage.UnsupportedError{Storage: voter.Name(), Capability: "Reserver"}
	}
	if err := h.take(ctx, h.db.commit); err != nil {
		return storage.Reservation{}, err
	}
	defer func() { <-h.db.commit }()
	return storage.Reservation{Rejected: h.rejected(plans), Last: h.db.last, Release: func() {}}, nil
}

// rejected returns the objects whose plans a vote might not accept.
func (h *handle) rejected(plans []storage.Plan) (oids []storage.OID) {
	h.db.mu.RLock()
	defer h.db.mu.RUnlock()
	for _, p := range plans {
		cur := h.db.current(p.OID)
		if cur == nil && !p.Check && storage.CheckStoredOID(p.OID, p.Serial) == nil {
			continue
		}
		if cur == nil || cur.tid != p.Serial || cur.data == nil {
			oids = append(oids, p.OID)
		}
	}
	return oids
}
