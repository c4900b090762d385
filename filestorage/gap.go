package filestorage

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// A gap is not a torn tail (rule G10).
//
// A crash loses bytes, but moves none. Every record holds the position at which its transaction was
// written, so a transaction that is found elsewhere shows that a part of the file is missing, repeated or
// out of order, as after a repozo restore that lacks an increment. The exception is a Data.fs that an
// application has stored in an object of the torn transaction; see continuesLog.

// foundTxn is a transaction at or after a defect.
type foundTxn struct {
	txnHeader
	origin int64 // the position at which it was written
	// complete is false if its end is torn. It then has a footer.
	complete bool
	// footer is the zero value unless it was written at origin with this transaction.
	footer checksum.Footer
}

func (t *foundTxn) shifted() bool  { return t.origin != t.pos }
func (t *foundTxn) finished() bool { return t.complete && t.status != statusCheckpoint }

// txnAt returns the transaction at pos, wherever it was written, or nil. It does not move the window.
func (w *window) txnAt(pos int64) (*foundTxn, error) {
	var buf [recordHeaderLen]byte
	if pos+minTxnLen > w.end {
		return nil, nil
	}
	if err := readBuffered(w, buf[:txnHeaderLen], pos); err != nil {
		return nil, err
	}
	h, bad := parseTxnHeader(buf[:], pos, maxPosition)
	if bad != nil || h.records() > w.end {
		return nil, nil
	}
	t := &foundTxn{txnHeader: h}
	if h.next() <= w.end {
		if err := readBuffered(w, buf[:trailerLen], h.end()); err != nil {
			return nil, err
		}
		t.complete = binary.BigEndian.Uint64(buf[:]) == uint64(h.length)
	}
	if !t.complete && h.headerLen() > 2*maxChecksummedMeta { // it has no footer; this saves a read for most data
		return nil, nil
	}
	if h.extLen >= checksum.Len {
		if err := readBuffered(w, buf[:checksum.Len], h.records()-checksum.Len); err != nil {
			return nil, err
		}
		if footer, ok := checksum.Read(buf[:checksum.Len]); ok && footer.Length == uint32(h.length) {
			t.footer = footer
		}
	}
	var err error
	switch isEmpty := h.records() == h.end(); {
	case t.footer.Pos == pos, isEmpty && t.finished():
		t.origin = t.footer.Pos
	case t.complete || t.footer.Pos != 0:
		t.origin, err = w.originOfRecords(t)
	}
	if t.footer.Pos != t.origin { // Python has packed the file since
		t.footer = checksum.Footer{}
	}
	if unconfirmed := !t.complete && t.footer.Pos == 0; err != nil || t.origin < magicLen || unconfirmed {
		return nil, err
	}
	return t, nil
}

// maxPosition exceeds the size of any file.
const maxPosition = 1 << 48

// originOfRecords returns the position to which the records of t point, or 0 if they do not belong to t.
// A lost sector can change that pointer in one record, so it takes all records, or the footer, to show a shift.
func (w *window) originOfRecords(t *foundTxn) (origin int64, _ error) {
	var buf [maxRecordHeaderLen]byte
	for pos := t.records(); pos < t.end(); {
		b := buf[:min(maxRecordHeaderLen, t.end()-pos, w.end-pos)]
		if err := readBuffered(w, b, pos); err != nil || len(b) < recordHeaderLen {
			return 0, err
		}
		if pos == t.records() {
			origin = int64(binary.BigEndian.Uint64(b[recordTxnOffset:]) % maxPosition)
		}
		shift := origin - t.pos
		rec, bad := parseRecordHeader(b, pos+shift, t.end()+shift)
		if bad != nil || rec.tid != t.tid || rec.txn != origin {
			return 0, nil
		}
		if shift == 0 || origin == t.footer.Pos || !t.complete {
			break
		}
		pos += rec.length()
	}
	return origin, nil
}

// tailSearch looks for the transactions of a log behind a defect. It serves for one search.
type tailSearch struct {
	w      window
	pos    int64       // of the defective transaction
	newest storage.TID // the greatest tid that is known to precede the search's position
	// owner is the tid of the transaction that was written at pos, or 0. It is read on demand.
	owner     storage.TID
	ownerRead bool
	takesAll  bool // no transaction counts as the data of an object
	// The transactions before storedEnd, and those that have moved by storedShift, are the data of an object.
	storedEnd, storedShift int64
}

// searchTail returns a search of r from the defective transaction at pos, which follows last, to end.
func searchTail(r io.ReaderAt, pos, end int64, last storage.TID) *tailSearch {
	return &tailSearch{w: window{r: r, end: end}, pos: pos, newest: last}
}

// proof returns the first transaction that shows that no crash has caused the defect, or nil. If the
// defective transaction is undecided, only finished ones show that it was durable: a copy of a live file
// may have the first from before its status was written, and the next from a later time.
func (ts *tailSearch) proof(ctx context.Context, undecided bool) (*foundTxn, error) {
	return ts.first(ctx, func(t *foundTxn) bool {
		switch {
		case t.shifted():
			return true
		case t.pos == ts.pos, undecided && !t.finished():
			return false
		}
		syncedAlone := t.footer.Pos == 0 || t.status == storage.StatusPacked // rule G1
		return t.footer.DurableEnd > ts.pos || syncedAlone && t.finished()
	})
}

// first returns the first transaction of the log that satisfies want, or nil.
func (ts *tailSearch) first(ctx context.Context, want func(*foundTxn) bool) (*foundTxn, error) {
	progress := openProgress{ctx: ctx}
	for pos := ts.pos; pos+minTxnLen <= ts.w.end; {
		if err := progress.at(pos); err != nil {
			return nil, err
		}
		b, err := ts.w.at(pos, int(min(windowSize, ts.w.end-pos)))
		if err != nil {
			return nil, err
		}
		i := 0
		for ; i+txnHeaderLen <= len(b); i++ {
			if !mayBeTxnHeader(b[i:]) {
				continue
			}
			if t, err := ts.logTxnAt(ctx, pos+int64(i)); err != nil || t != nil && want(t) {
				return t, err
			}
		}
		pos += int64(i)
	}
	return nil, nil
}

// logTxnAt returns the transaction at pos, or nil if there is none, or it is only the data of an object.
func (ts *tailSearch) logTxnAt(ctx context.Context, pos int64) (*foundTxn, error) {
	t, err := ts.w.txnAt(pos)
	if t == nil {
		return nil, err
	}
	if !t.shifted() {
		if pos > ts.pos {
			ts.newest = max(ts.newest, t.tid)
		}
		return t, nil
	}
	if continues, err := ts.continuesLog(ctx, t); !continues || err != nil {
		return nil, err
	}
	return t, nil
}

// continuesLog reports whether the shifted transaction t is part of the log. A Data.fs in an object is older
// than the transaction that stores it, whereas the rest of the log is newer, and was written further on.
func (ts *tailSearch) continuesLog(ctx context.Context, t *foundTxn) (bool, error) {
	if noRoomForOwner := t.pos < ts.pos+txnHeaderLen; noRoomForOwner || ts.takesAll {
		return true, nil
	}
	if !t.finished() || t.origin < ts.pos || t.tid <= ts.newest {
		return false, nil
	}
	if err := ts.readOwner(); err != nil || t.tid <= ts.owner {
		isSecondCopy := t.tid == ts.owner && t.origin == ts.pos
		return isSecondCopy, err
	}
	if start := t.pos - t.origin; start > ts.pos { // a file from a machine with a fast clock is not older
		var b [magicLen]byte
		if err := readBuffered(&ts.w, b[:], start); err != nil || isMagic(b[:]) {
			return false, err
		}
	}
	// If the owner's headers are lost, its data can seem newer. But a file in an object has moved
	// towards the end, and the rest of its record follows it.
	if ts.owner != 0 || t.pos < t.origin {
		return true, nil
	}
	return ts.endsAsLog(ctx, t)
}

// endsAsLog follows the finished transactions from t on, and reports whether the end of the file or a torn
// transaction comes next, as opposed to the rest of a record. It follows no transaction twice.
func (ts *tailSearch) endsAsLog(ctx context.Context, t *foundTxn) (bool, error) {
	if t.pos < ts.storedEnd {
		return false, nil
	}
	w, progress := window{r: ts.w.r, end: ts.w.end, grows: true}, openProgress{ctx: ctx}
	last := t.txnHeader
	for last.next() < w.end {
		next, err := w.txnAt(last.next())
		if err := cmp.Or(err, progress.at(last.next())); err != nil {
			return false, err
		}
		if next == nil || !next.finished() {
			break
		}
		last = next.txnHeader
	}
	if last.next() == w.end {
		return true, nil
	}
	next, err := w.at(last.next(), 1)
	if err != nil {
		return false, err
	}
	// One byte may be all that is left. That of a tid grows every 31 years, and is below all pickle opcodes.
	mayBeTorn := next[0] <= byte(last.tid>>56)+1
	stored, err := ts.isStored(t)
	if stored || !mayBeTorn {
		ts.storedEnd = last.next()
	}
	return mayBeTorn && !stored && err == nil, err
}

// isStored reports whether a trailer shows that t is the data of an object, whose end may be torn like that of a log.
func (ts *tailSearch) isStored(t *foundTxn) (bool, error) {
	var before, last [trailerLen]byte
	if err := cmp.Or(readBuffered(&ts.w, before[:], t.pos-trailerLen), readBuffered(&ts.w, last[:], ts.w.end-trailerLen)); err != nil {
		return false, err
	}
	ownerEndsFile := binary.BigEndian.Uint64(last[:]) == uint64(ts.w.end-trailerLen-ts.pos)
	// In this log a transaction begins at ts.pos, so the one before t cannot have been written across it.
	previous := t.origin - trailerLen - int64(binary.BigEndian.Uint64(before[:]))
	ofAnotherLog := magicLen <= previous && previous < ts.pos && ts.pos < t.origin
	shift := t.pos - t.origin
	if beginsInOwner := shift > ts.pos; ofAnotherLog && beginsInOwner {
		ts.storedShift = shift
	}
	return ownerEndsFile || shift == ts.storedShift, nil
}

// maxOwnerSearch bounds the bytes in which readOwner looks for a record.
const maxOwnerSearch = 1 << 20

// readOwner sets ts.owner from the first record that points to ts.pos, because the header may be lost.
func (ts *tailSearch) readOwner() error {
	if ts.ownerRead {
		return nil
	}
	ts.ownerRead = true
	b := make([]byte, min(maxOwnerSearch, ts.w.end-ts.pos))
	if err := readBuffered(&ts.w, b, ts.pos); err != nil {
		return err
	}
	pointer := binary.BigEndian.AppendUint64(nil, uint64(ts.pos))
	for i := txnHeaderLen; i+recordHeaderLen <= len(b); i++ {
		if !bytes.HasPrefix(b[i+recordTxnOffset:], pointer) {
			continue
		}
		if rec, bad := parseRecordHeader(b[i:], ts.pos+int64(i), maxPosition); bad == nil && rec.tid > ts.newest {
			ts.owner = rec.tid
			break
		}
	}
	return nil
}

// endIsShifted reports whether a file of size bytes has shifted transactions where its sums end. The sums
// would otherwise pass that off as damage, confirm the index, and make the rest a torn tail.
func (s *Storage) endIsShifted(ctx context.Context, end, size int64) bool {
	w := window{r: s.f, end: size, back: true}
	if last, bad, err := w.before(size); bad == nil && err == nil {
		end = min(end, last.pos)
	}
	ts := searchTail(s.f, end, size, 0)
	ts.takesAll = true
	t, _ := ts.first(ctx, func(t *foundTxn) bool { return t.records() < t.end() }) // the scan reports a failure
	return t != nil && t.shifted()
}

// describeGap says where the log continues after the defective transaction at pos, which follows last.
func describeGap(pos int64, last storage.TID, next *foundTxn) string {
	before := "its beginning"
	if last != 0 {
		before = "transaction " + pointintime.Describe(last, time.UTC)
	}
	text := fmt.Sprintf("the log has a gap at offset %d, between %s and transaction %s", pos, before, pointintime.Describe(next.tid, time.UTC))
	if next.shifted() {
		text += fmt.Sprintf(", which was written at offset %d but is at %d, as after a repozo restore with a missing or wrong increment", next.origin, next.pos)
	}
	return text
}
