package filestorage

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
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
	pass        *logfile.Pass // see view.directPass
	digester    digester      // used only by Digest
	prescan     *prescan      // guarded by Storage.packs.lock

	mu       sync.Mutex      // guards the fields below; taken before Storage.mu, and never held during I/O
	txn      int64           // position of the transaction that is being read
	next     int64           // position of its next record, or txn before the first one
	seen     *oidindex.Index // see sighting
	txns     txnTable        // the transactions in which a record was confirmed
	damaged  bool            // the scan has stopped at a defect
	pointers pointerCheck
}

// txnTable maps positions to transactions. A search of all of them for each object would miss the
// processor's cache at most steps, so it first narrows the range by the block of the file.
type txnTable struct {
	starts []int64
	tids   []storage.TID
	blocks []int // for each block, the number of transactions that start before it
}

const txnTableBlock = 256 << 10

// add appends a transaction, unless it is the last one already.
func (t *txnTable) add(h *datafs.TxnHeader) {
	if n := len(t.starts); n > 0 && t.starts[n-1] == h.Pos {
		return
	}
	for int64(len(t.blocks)) <= h.Pos/txnTableBlock {
		t.blocks = append(t.blocks, len(t.starts))
	}
	t.starts, t.tids = append(t.starts, h.Pos), append(t.tids, h.TID)
}

// tidAt returns the last transaction that starts before pos, or 0.
func (t *txnTable) tidAt(pos int64) storage.TID {
	from, to := t.before(pos/txnTableBlock), t.before(pos/txnTableBlock+1)
	n, _ := slices.BinarySearch(t.starts[from:to], pos)
	if from+n == 0 {
		return 0
	}
	return t.tids[from+n-1]
}

func (t *txnTable) before(block int64) int {
	if block < int64(len(t.blocks)) {
		return t.blocks[block]
	}
	return len(t.starts)
}

// sighting is what the log has shown of an object so far. Two of them, for adjacent oids, take the
// place of one position in fileInventory.seen.
//
// If the index pointed to the object's last record, the low bits are confirmedDeletion, or confirmedData plus
// the record's inventory.Entry.Sum. Otherwise they are 0. sightingFlag says that the object existed at
// fileInventory.then. An inventory without that time uses the flag for the results of superseded instead, so
// that checking the pointers takes no memory.
type sighting uint32

const (
	confirmedDeletion sighting = 1
	confirmedData     sighting = 2

	sightingBits = 24
	sightingMask = 1<<sightingBits - 1
	sightingFlag = 1 << (sightingBits - 1)
)

// superseded returns the sighting of a record at pos to which the index does not point.
func superseded(pos int64) sighting { return sightingFlag | sighting(shortPosition(pos)) }

func (v *fileInventory) checksPointers() bool { return v.then == 0 }

// sightingIn returns the sighting of oid, given its entry in fileInventory.seen.
func sightingIn(pair int64, oid storage.OID) sighting {
	return sighting(pair >> (oid % 2 * sightingBits) & sightingMask)
}

// seenRecord is what an inventory needs to know of a record.
type seenRecord struct {
	oid             storage.OID
	pos, next, prev int64
	confirmed       sighting // its sighting if it is current
	current         bool     // set by fileInventory.add
}

func newSeenRecord(rec *datafs.RecordHeader, sum inventory.Checksum, deleted bool) seenRecord {
	confirmed := confirmedData + sighting(sum.Sum())
	if deleted {
		confirmed = confirmedDeletion
	}
	return seenRecord{oid: rec.OID, pos: rec.Pos, next: rec.Next(), prev: rec.Prev, confirmed: confirmed}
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
	v := &fileInventory{
		s:           s,
		src:         s.f,
		truncations: s.truncations.Load(),
		then:        then,
		txn:         datafs.MagicLen,
		next:        datafs.MagicLen,
		seen:        oidindex.New(),
	}
	v.pass = s.f.NewPass()
	v.pass.Sums = s.f.NewTentative()
	v.digester.verified = &verifiedPart{sums: v.pass.Sums}
	s.f.verified.Store(v.digester.verified)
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
	v.pass.Release()
	v.s.mu.Lock()
	defer v.s.mu.Unlock()
	v.s.inventories.Store(new(slices.DeleteFunc(slices.Clone(v.s.openInventories()), func(o *fileInventory) bool { return o == v })))
}

// appliesTo reports whether the positions of a view are those of the inventory.
func (v *fileInventory) appliesTo(view *view) bool {
	return view.src == v.src && view.truncations == v.truncations
}

// sawTransaction shows the header of a transaction to the inventories.
func (r *logReader) sawTransaction(h datafs.TxnHeader) {
	for _, v := range r.s.openInventories() {
		if v.appliesTo(&r.view) {
			v.enter(h)
		}
	}
}

// sawRecord shows a record of the transaction h to the inventories. data is nil for a deletion.
func (r *logReader) sawRecord(h datafs.TxnHeader, rec datafs.RecordHeader, data []byte) {
	if len(r.s.openInventories()) > 0 && h.Pos != r.salvaged { // salvaging drops pointers
		r.sawRecords(&h, []seenRecord{newSeenRecord(&rec, inventory.Checksum(0).Add(data), data == nil)})
	}
}

func (r *logReader) sawRecords(h *datafs.TxnHeader, batch []seenRecord) {
	for _, v := range r.s.openInventories() {
		if v.appliesTo(&r.view) {
			v.add(h, batch)
		}
	}
}

// enter skips a transaction without valid records, if it is the next one.
func (v *fileInventory) enter(h datafs.TxnHeader) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.txn == h.Pos && (h.Status == datafs.StatusUndone || h.Records() == h.End()) {
		v.txn, v.next = h.Next(), h.Next()
	}
}

// add checks consecutive records against the index, from the one that is next.
func (v *fileInventory) add(h *datafs.TxnHeader, batch []seenRecord) {
	v.mu.Lock()
	defer v.mu.Unlock()
	next := max(v.next, h.Records())
	for len(batch) > 0 && batch[0].pos < next {
		batch = batch[1:]
	}
	if v.txn != h.Pos || len(batch) == 0 || batch[0].pos != next {
		return
	}
	if v.next = batch[len(batch)-1].next; v.next == h.End() {
		v.txn, v.next = h.Next(), h.Next()
	}
	v.s.mu.RLock()
	for i := range batch {
		batch[i].current = !v.s.closed && v.s.index.Get(batch[i].oid) == batch[i].pos
	}
	v.s.mu.RUnlock()
	for i := range batch {
		v.seen.Get(batch[i].oid / 2) // in a short loop, the processor overlaps the cache misses
	}
	for i := range batch {
		v.sight(h, &batch[i])
	}
}

// sight replaces the sighting of an object with that of its next record.
func (v *fileInventory) sight(h *datafs.TxnHeader, rec *seenRecord) {
	var seen sighting
	if rec.current {
		seen = rec.confirmed
		v.txns.add(h)
	}
	pair := v.seen.Get(rec.oid / 2)
	switch previous := sightingIn(pair, rec.oid); {
	case v.checksPointers():
		v.pointers.add(h, rec, previous)
		if len(v.pointers.wrong) > 0 { // no digest covers it, and it may have been misread
			v.pass.Sums.Void()
		}
		if !rec.current {
			seen = superseded(rec.pos)
		}
	case h.TID > v.then:
		seen |= previous & sightingFlag
	case rec.confirmed != confirmedDeletion:
		seen |= sightingFlag
	}
	shift := rec.oid % 2 * sightingBits
	if pair = pair&^(sightingMask<<shift) | int64(seen)<<shift; pair != 0 {
		v.seen.Set(rec.oid/2, pair)
	} else {
		v.seen.Remove(rec.oid / 2)
	}
}

// position returns where the scan continues. ok is false if it cannot.
func (v *fileInventory) position(view *view) (txn, next int64, ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.txn, v.next, !v.damaged && v.appliesTo(view) && slices.Contains(v.s.openInventories(), v)
}

// Scan implements inventory.Inventory. A defect in the log ends the scan without an error, because
// it need not affect any current record. List then loads the objects that follow it.
func (v *fileInventory) Scan(ctx context.Context, limit inventory.Limit) (done inventory.Scanned, err error) {
	r, err := v.s.newLogReader(ctx)
	if err != nil {
		return done, err
	}
	defer r.close()
	var h datafs.TxnHeader
	var batch []seenRecord
	for began := time.Now(); ; {
		txn, next, ok := v.position(&r.view)
		if done.Left = r.end - next; !ok || done.Left <= 0 {
			flaws, err := v.flaws(r)
			return inventory.Scanned{Read: done.Read, Flaws: flaws}, err
		}
		if done.Read > 0 && (done.Read >= limit.Bytes || time.Since(began) >= limit.Time) {
			return done, nil
		}
		if h.Pos != txn {
			h, err = r.header(txn)
		}
		reached := next
		if err == nil {
			v.enter(h)
			reached, err = r.scanBatch(&h, max(next, h.Records()), &batch, nil)
		}
		switch {
		case errtype.Is[*storage.CorruptError](err), heal.IsConfined(err):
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

// scanBatch shows some records of the transaction h from pos on to the inventories, and returns where it has
// stopped. visit, if not nil, also receives them, with data that is valid until it returns. batch is reused.
func (r *logReader) scanBatch(h *datafs.TxnHeader, pos int64, batch *[]seenRecord, visit func(*storage.Record) error) (int64, error) {
	if h.Status == datafs.StatusUndone {
		return h.Next(), nil
	}
	start := pos
	*batch = (*batch)[:0]
	err := r.step(func() (*datafs.Defect, error) {
		var rec datafs.RecordHeader
		var out storage.Record
		for ; pos < h.End() && pos-start < batchBytes && len(*batch) < batchRecords; pos = rec.Next() {
			if bad, err := r.w.ReadRecord(&rec, pos, h); bad != nil || err != nil {
				return bad, err
			}
			out = storage.Record{OID: rec.OID, TID: rec.TID}
			sum, err := r.sumOfData(&out, &rec, visit != nil)
			if err == nil && visit != nil {
				err = visit(&out)
			}
			if err != nil {
				return nil, err
			}
			*batch = append(*batch, newSeenRecord(&rec, sum, out.Data == nil))
		}
		return nil, nil
	})
	r.sawRecords(h, *batch)
	if start/batchBytes != pos/batchBytes {
		runtime.Gosched() // scans can occupy all processors, and each step of a commit would wait for a time slice
	}
	return pos, err
}

// sumOfData returns the checksum of the data of rec, and lends the data to out until the next read. Unless
// entire is set, that is only the last part of a large record.
func (r *logReader) sumOfData(out *storage.Record, rec *datafs.RecordHeader, entire bool) (sum inventory.Checksum, err error) {
	if rec.Size == 0 || entire && rec.Size > datafs.WindowSize {
		err = r.fill(out, *rec)
		return sum.Add(out.Data), err
	}
	for at, end := rec.Data(), rec.Next(); at < end && err == nil; at += datafs.WindowSize {
		out.Data, err = r.w.At(at, int(min(end-at, datafs.WindowSize)))
		sum = sum.Add(out.Data)
	}
	return sum, err
}

// List implements inventory.Inventory.
func (v *fileInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) ([]inventory.Entry, error) {
	var entries []inventory.Entry
	batch := make([]inventory.Entry, 0, oidBatch)
	for began, read := time.Now(), int64(0); len(entries)+oidBatch <= inventory.MaxListed; {
		err := ctx.Err()
		if err == nil {
			batch, err = v.entriesFrom(from, batch[:0])
		}
		if err != nil {
			return nil, err
		}
		if entries == nil && len(batch) == oidBatch {
			entries = make([]inventory.Entry, 0, inventory.MaxListed)
		}
		for _, e := range batch {
			if !e.Scanned {
				rec, err := v.s.current(ctx, e.OID, false)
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
			entries = append(entries, e)
			if !e.Scanned && (read >= limit.Bytes || time.Since(began) >= limit.Time) {
				return entries, nil
			}
		}
		if len(batch) < oidBatch || batch[oidBatch-1].OID == maxOID {
			break
		}
		from = batch[oidBatch-1].OID + 1
	}
	return entries, nil
}

// entriesFrom appends what the scan has found out about up to oidBatch objects with oid ≥ from.
func (v *fileInventory) entriesFrom(from storage.OID, entries []inventory.Entry) ([]inventory.Entry, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.s.rlockSorted()
	defer v.s.mu.RUnlock()
	if v.s.closed {
		return nil, storage.ErrClosed
	}
	now := v.s.viewLocked(context.Background())
	for at := range v.s.index.From(from) {
		entries = append(entries, inventory.Entry{OID: at.OID})
		if at.Pos < v.next && v.appliesTo(&now) {
			v.describe(&entries[len(entries)-1], at.Pos)
		}
		if len(entries) == oidBatch {
			break
		}
	}
	return entries, nil
}

// describe completes the entry of an object whose position in the index the scan has passed.
func (v *fileInventory) describe(e *inventory.Entry, pos int64) {
	seen := sightingIn(v.seen.Get(e.OID/2), e.OID)
	e.Then = inventory.Absent
	if seen&sightingFlag != 0 {
		if v.checksPointers() {
			return
		}
		e.Then, seen = inventory.Present, seen&^sightingFlag
	}
	if seen == 0 {
		return
	}
	if e.TID = v.txns.tidAt(pos); e.TID != 0 {
		e.Deleted, e.Scanned = seen == confirmedDeletion, true
		e.Sum = uint32(max(seen, confirmedData) - confirmedData)
	}
}
