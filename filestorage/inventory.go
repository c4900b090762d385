package filestorage

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/mirror/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

var _ inventory.Taker = (*Storage)(nil)

// fileInventory implements inventory.Inventory. It sees each record once, in file order, from its
// own scan or from any logReader that happens to be at its position. It needs about 3.3 bytes per
// object, and 16 per transaction that holds a current record.
//
// A commit only moves an index entry forward. An entry that points before the inventory's position
// therefore had the same value when the inventory passed the object's last record. A pack or a
// truncation breaks this, and makes the inventory load every object.
type fileInventory struct {
	s           *Storage
	src         *source // not pinned
	truncations uint64
	then        storage.TID

	mu      sync.Mutex      // guards the fields below; taken before Storage.mu, and never held during I/O
	txn     int64           // position of the transaction that is being read
	next    int64           // position of its next record, or txn before the first one
	seen    *oidindex.Index // see sighting
	txns    []txnStart      // the transactions in which a record was confirmed
	damaged bool            // the scan has stopped at a defect
}

type txnStart struct {
	pos int64
	tid storage.TID
}

// sighting is what the log has shown of an object so far. Two of them, for adjacent oids, take the
// place of one position in fileInventory.seen.
type sighting struct {
	state uint32 // of its last record
	then  bool   // the object existed at fileInventory.then
}

// The states of a sighting.
const (
	unconfirmed       = iota // the index did not point to the record
	confirmedDeletion        // it did, and the record is a deletion
	confirmedData            // it did; the record's inventory.Entry.Sum is added to this value

	sightingBits = 24
	sightingThen = 1 << (sightingBits - 1)
)

func (v *fileInventory) sightingOf(oid storage.OID) sighting {
	bits := v.seen.Get(oid/2) >> (oid % 2 * sightingBits)
	return sighting{state: uint32(bits & (sightingThen - 1)), then: bits&sightingThen != 0}
}

func (v *fileInventory) setSighting(oid storage.OID, s sighting) {
	bits, shift := int64(s.state), oid%2*sightingBits
	if s.then {
		bits |= sightingThen
	}
	if pair := v.seen.Get(oid/2)&^((1<<sightingBits-1)<<shift) | bits<<shift; pair != 0 {
		v.seen.Set(oid/2, pair)
	} else {
		v.seen.Remove(oid / 2)
	}
}

// TakeInventory lets a mirror compare the current objects of its backends with one sequential read
// of each file. It is not meant for other callers.
func (s *Storage) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, storage.ErrClosed
	}
	v := &fileInventory{s: s, src: s.f, truncations: s.truncations.Load(), then: then, txn: magicLen, next: magicLen, seen: oidindex.New()}
	s.inventories.Store(new(append(slices.Clone(s.openInventories()), v)))
	return v, nil
}

func (s *Storage) openInventories() []*fileInventory {
	if all := s.inventories.Load(); all != nil {
		return *all
	}
	return nil
}

// Close implements inventory.Inventory.
func (v *fileInventory) Close() {
	v.s.mu.Lock()
	defer v.s.mu.Unlock()
	v.s.inventories.Store(new(slices.DeleteFunc(slices.Clone(v.s.openInventories()), func(o *fileInventory) bool { return o == v })))
}

// appliesTo reports whether the positions of a view are those of the inventory.
func (v *fileInventory) appliesTo(view *view) bool {
	return view.src == v.src && view.truncations == v.truncations
}

// sawTransaction shows the header of a transaction to the inventories.
func (r *logReader) sawTransaction(h txnHeader) {
	for _, v := range r.s.openInventories() {
		if v.appliesTo(&r.view) {
			v.enter(h)
		}
	}
}

// sawRecord shows a record of the transaction h to the inventories. data is nil for a deletion.
func (r *logReader) sawRecord(h txnHeader, rec recordHeader, data []byte) {
	for _, v := range r.s.openInventories() {
		if v.appliesTo(&r.view) {
			v.add(h, rec, inventory.Checksum(0).Add(data), data == nil)
		}
	}
}

// enter skips a transaction without valid records, if it is the next one.
func (v *fileInventory) enter(h txnHeader) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.txn == h.pos && (h.status == statusUndone || h.records() == h.end()) {
		v.txn, v.next = h.next(), h.next()
	}
}

// add checks a record against the index, if it is the next one.
func (v *fileInventory) add(h txnHeader, rec recordHeader, sum inventory.Checksum, deleted bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.txn != h.pos || max(v.next, h.records()) != rec.pos {
		return
	}
	if v.next = rec.next(); v.next == h.end() {
		v.txn, v.next = h.next(), h.next()
	}
	v.s.mu.RLock()
	current := !v.s.closed && v.s.index.Get(rec.oid) == rec.pos
	v.s.mu.RUnlock()
	seen := sighting{state: unconfirmed, then: !deleted}
	if h.tid > v.then {
		seen.then = v.sightingOf(rec.oid).then
	}
	if current {
		if seen.state = confirmedData + sum.Sum(); deleted {
			seen.state = confirmedDeletion
		}
		if n := len(v.txns); n == 0 || v.txns[n-1].pos != h.pos {
			v.txns = append(v.txns, txnStart{h.pos, h.tid})
		}
	}
	v.setSighting(rec.oid, seen)
}

// position returns where the scan continues. ok is false if it cannot.
func (v *fileInventory) position(view *view) (txn, next int64, ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.txn, v.next, !v.damaged && v.appliesTo(view)
}

// Scan implements inventory.Inventory. A defect in the log ends the scan without an error, because
// it need not affect any current record. List then loads the objects that follow it.
func (v *fileInventory) Scan(ctx context.Context, limit inventory.Limit) (done inventory.Scanned, err error) {
	r, err := v.s.newLogReader(ctx)
	if err != nil {
		return done, err
	}
	defer r.close()
	var h txnHeader
	for began := time.Now(); ; {
		txn, next, ok := v.position(&r.view)
		if done.Left = r.end - next; !ok || done.Left <= 0 {
			return inventory.Scanned{Read: done.Read}, nil
		}
		if done.Read > 0 && (done.Read >= limit.Bytes || time.Since(began) >= limit.Time) {
			return done, nil
		}
		if h.pos != txn {
			h, err = r.header(txn)
		}
		reached := next
		if err == nil {
			reached, err = v.scanBatch(r, h, max(next, h.records()))
		}
		switch {
		case errtype.Is[*storage.CorruptError](err):
			v.s.log.Warn("damaged log cannot be scanned; loading objects one by one", "backend", v.s.path, "err", err)
			v.mu.Lock()
			v.damaged = true
			v.mu.Unlock()
		case errtype.Is[*storage.TIDOrderError](err): // truncated
			return inventory.Scanned{Read: done.Read}, nil
		case err != nil:
			return done, err
		default:
			done.Read += reached - next
		}
	}
}

// scanBatch reads some records of the transaction h from pos on, and returns where it has stopped.
func (v *fileInventory) scanBatch(r *logReader, h txnHeader, pos int64) (int64, error) {
	if v.enter(h); h.status == statusUndone {
		return h.next(), nil
	}
	err := r.step(func() (*defect, error) {
		for start := pos; pos < h.end() && pos-start < batchBytes; {
			rec, bad, err := r.w.record(pos, h)
			if bad != nil || err != nil {
				return bad, err
			}
			var out storage.Record
			if rec.size == 0 {
				if err := r.fill(&out, rec); err != nil {
					return nil, err
				}
			}
			sum := inventory.Checksum(0).Add(out.Data)
			for at, end := rec.data(), rec.data()+rec.size; at < end; at += windowSize {
				b, err := r.w.at(at, int(min(end-at, windowSize)))
				if err != nil {
					return nil, err
				}
				sum = sum.Add(b)
			}
			v.add(h, rec, sum, rec.size == 0 && out.Data == nil)
			pos = rec.next()
		}
		return nil, nil
	})
	return pos, err
}

// List implements inventory.Inventory.
func (v *fileInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) ([]inventory.Entry, error) {
	var entries []inventory.Entry
	oids := make([]storage.OID, 0, oidBatch)
	for began, read := time.Now(), int64(0); len(entries)+oidBatch <= inventory.MaxListed; {
		err := ctx.Err()
		if err == nil {
			oids, err = v.s.oidsFrom(from, oids[:0])
		}
		if err != nil {
			return nil, err
		}
		if entries == nil && len(oids) == oidBatch {
			entries = make([]inventory.Entry, 0, inventory.MaxListed)
		}
		for _, oid := range oids {
			e := v.entry(oid)
			if !e.Scanned {
				rec, err := v.s.current(ctx, oid)
				if err != nil && len(entries) == 0 {
					return nil, err
				}
				if err != nil {
					return entries, nil // the next call starts with this object
				}
				if rec.TID == 0 { // a pack or a truncation has just removed it
					continue
				}
				then := e.Then
				e = inventory.Loaded(rec)
				e.Then, read = then, read+int64(len(rec.Data))
			}
			if entries = append(entries, e); !e.Scanned && (read >= limit.Bytes || time.Since(began) >= limit.Time) {
				return entries, nil
			}
		}
		if len(oids) < oidBatch || oids[oidBatch-1] == maxOID {
			break
		}
		from = oids[oidBatch-1] + 1
	}
	return entries, nil
}

// entry returns what the scan has found out about an object.
func (v *fileInventory) entry(oid storage.OID) inventory.Entry {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.s.mu.RLock()
	defer v.s.mu.RUnlock()
	e, now := inventory.Entry{OID: oid}, v.s.viewLocked(context.Background())
	if v.s.closed || !v.appliesTo(&now) {
		return e
	}
	pos, seen := v.s.index.Get(oid), v.sightingOf(oid)
	if pos >= v.next {
		return e
	}
	if e.Then = inventory.Absent; seen.then {
		e.Then = inventory.Present
	}
	after, _ := slices.BinarySearchFunc(v.txns, pos, func(t txnStart, pos int64) int { return cmp.Compare(t.pos, pos) })
	if seen.state != unconfirmed && after > 0 {
		e.TID, e.Deleted, e.Scanned = v.txns[after-1].tid, seen.state == confirmedDeletion, true
		e.Sum = max(seen.state, confirmedData) - confirmedData
	}
	return e
}
