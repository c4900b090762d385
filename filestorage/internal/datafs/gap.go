package datafs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// A gap is not a torn tail (rule G10).
//
// A crash loses bytes, but moves none. Every record holds the position at which its transaction was
// written, so a transaction that is found elsewhere shows that a part of the file is missing, repeated or
// out of order, as after a repozo restore that lacks an increment. The exception is a Data.fs that an
// application has stored in an object of the torn transaction; see continuesLog.

// FoundTxn is a transaction at or after a defect.
type FoundTxn struct {
	TxnHeader
	Origin int64 // the position at which it was written
	// complete is false if its end is torn. It then has a footer.
	complete bool
	// footer is the zero value unless it was written at origin with this transaction.
	footer checksum.Footer
}

// Shifted reports whether the transaction is not where it was written.
func (t *FoundTxn) Shifted() bool { return t.Origin != t.Pos }

// Finished reports whether the transaction is complete, and has its final status.
func (t *FoundTxn) Finished() bool { return t.complete && t.Status != StatusCheckpoint }

// TxnAt returns the transaction at pos, wherever it was written, or nil. It does not move the window.
func TxnAt(w *Window, pos int64) (*FoundTxn, error) {
	var buf [RecordHeaderLen]byte
	if pos+MinTxnLen > w.End {
		return nil, nil
	}
	if err := w.Peek(buf[:TxnHeaderLen], pos); err != nil {
		return nil, err
	}
	h, bad := ParseTxnHeader(buf[:], pos, maxPosition)
	if bad != nil || h.Records() > w.End {
		return nil, nil
	}
	t := &FoundTxn{TxnHeader: h}
	if h.Next() <= w.End {
		if err := w.Peek(buf[:TrailerLen], h.End()); err != nil {
			return nil, err
		}
		t.complete = binary.BigEndian.Uint64(buf[:]) == uint64(h.Length)
	}
	if !t.complete && h.HeaderLen() > 2*MaxChecksummedMeta { // it has no footer; this saves a read for most data
		return nil, nil
	}
	if h.ExtLen >= checksum.Len {
		if err := w.Peek(buf[:checksum.Len], h.Records()-checksum.Len); err != nil {
			return nil, err
		}
		if footer, ok := checksum.Read(buf[:checksum.Len]); ok && footer.Length == uint32(h.Length) {
			t.footer = footer
		}
	}
	var err error
	switch isEmpty := h.Records() == h.End(); {
	case t.footer.Pos == pos, isEmpty && t.Finished():
		t.Origin = t.footer.Pos
	case t.complete || t.footer.Pos != 0:
		t.Origin, err = originOfRecords(w, t)
	}
	if t.footer.Pos != t.Origin { // Python has packed the file since
		t.footer = checksum.Footer{}
	}
	if unconfirmed := !t.complete && t.footer.Pos == 0; err != nil || t.Origin < MagicLen || unconfirmed {
		return nil, err
	}
	return t, nil
}

// maxPosition exceeds the size of any file.
const maxPosition = 1 << 48

// originOfRecords returns the position to which the records of t point, or 0 if they do not belong to t.
// A lost sector can change that pointer in one record, so it takes all records, or the footer, to show a shift.
func originOfRecords(w *Window, t *FoundTxn) (origin int64, _ error) {
	var buf [MaxRecordHeaderLen]byte
	for pos := t.Records(); pos < t.End(); {
		b := buf[:min(MaxRecordHeaderLen, t.End()-pos, w.End-pos)]
		if err := w.Peek(b, pos); err != nil || len(b) < RecordHeaderLen {
			return 0, err
		}
		if pos == t.Records() {
			origin = int64(binary.BigEndian.Uint64(b[RecordTxnOffset:]) % maxPosition)
		}
		shift := origin - t.Pos
		rec, bad := ParseRecordHeader(b, pos+shift, t.End()+shift)
		if bad != nil || rec.TID != t.TID || rec.Txn != origin {
			return 0, nil
		}
		if shift == 0 || origin == t.footer.Pos || !t.complete {
			break
		}
		pos += rec.Length()
	}
	return origin, nil
}

// TailSearch looks for the transactions of a log behind a defect. It serves for one search.
type TailSearch struct {
	w      Window
	pos    int64       // of the defective transaction
	newest storage.TID // the greatest tid that is known to precede the search's position
	// owner is the tid of the transaction that was written at pos, or 0. It is read on demand.
	owner     storage.TID
	ownerRead bool
	TakesAll  bool // no transaction counts as the data of an object
	// The transactions before storedEnd, and those that have moved by storedShift, are the data of an object.
	storedEnd, storedShift int64
}

// SearchTail returns a search of r from the defective transaction at pos, which follows last, to end.
func SearchTail(r io.ReaderAt, pos, end int64, last storage.TID) *TailSearch {
	return &TailSearch{w: Window{File: r, End: end}, pos: pos, newest: last}
}

// Proof returns the first transaction that shows that no crash has caused the defect, or nil. If the
// defective transaction is undecided, only finished ones show that it was durable: a copy of a live file
// may have the first from before its status was written, and the next from a later time.
func (ts *TailSearch) Proof(ctx context.Context, undecided bool) (*FoundTxn, error) {
	return ts.First(ctx, func(t *FoundTxn) bool {
		switch {
		case t.Shifted():
			return true
		case t.Pos == ts.pos, undecided && !t.Finished():
			return false
		}
		syncedAlone := t.footer.Pos == 0 || t.Status == storage.StatusPacked // rule G1
		return t.footer.DurableEnd > ts.pos || syncedAlone && t.Finished()
	})
}

// First returns the first transaction of the log that satisfies want, or nil.
func (ts *TailSearch) First(ctx context.Context, want func(*FoundTxn) bool) (*FoundTxn, error) {
	progress := OpenProgress{Ctx: ctx}
	for pos := ts.pos; pos+MinTxnLen <= ts.w.End; {
		if err := progress.At(pos); err != nil {
			return nil, err
		}
		b, err := ts.w.At(pos, int(min(WindowSize, ts.w.End-pos)))
		if err != nil {
			return nil, err
		}
		i := 0
		for ; i+TxnHeaderLen <= len(b); i++ {
			if !MayBeTxnHeader(b[i:]) {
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
func (ts *TailSearch) logTxnAt(ctx context.Context, pos int64) (*FoundTxn, error) {
	t, err := TxnAt(&ts.w, pos)
	if t == nil {
		return nil, err
	}
	if !t.Shifted() {
		if pos > ts.pos {
			ts.newest = max(ts.newest, t.TID)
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
func (ts *TailSearch) continuesLog(ctx context.Context, t *FoundTxn) (bool, error) {
	if noRoomForOwner := t.Pos < ts.pos+TxnHeaderLen; noRoomForOwner || ts.TakesAll {
		return true, nil
	}
	if !t.Finished() || t.Origin < ts.pos || t.TID <= ts.newest {
		return false, nil
	}
	if err := ts.readOwner(); err != nil || t.TID <= ts.owner {
		isSecondCopy := t.TID == ts.owner && t.Origin == ts.pos
		return isSecondCopy, err
	}
	if start := t.Pos - t.Origin; start > ts.pos { // a file from a machine with a fast clock is not older
		var b [MagicLen]byte
		if err := ts.w.Peek(b[:], start); err != nil || IsMagic(b[:]) {
			return false, err
		}
	}
	// If the owner's headers are lost, its data can seem newer. But a file in an object has moved
	// towards the end, and the rest of its record follows it.
	if ts.owner != 0 || t.Pos < t.Origin {
		return true, nil
	}
	return ts.endsAsLog(ctx, t)
}

// endsAsLog follows the finished transactions from t on, and reports whether the end of the file or a torn
// transaction comes next, as opposed to the rest of a record. It follows no transaction twice.
func (ts *TailSearch) endsAsLog(ctx context.Context, t *FoundTxn) (bool, error) {
	if t.Pos < ts.storedEnd {
		return false, nil
	}
	w, progress := Window{File: ts.w.File, End: ts.w.End, Grows: true}, OpenProgress{Ctx: ctx}
	last := t.TxnHeader
	for last.Next() < w.End {
		next, err := TxnAt(&w, last.Next())
		if err := cmp.Or(err, progress.At(last.Next())); err != nil {
			return false, err
		}
		if next == nil || !next.Finished() {
			break
		}
		last = next.TxnHeader
	}
	if last.Next() == w.End {
		return true, nil
	}
	next, err := w.At(last.Next(), 1)
	if err != nil {
		return false, err
	}
	// One byte may be all that is left. That of a tid grows every 31 years, and is below all pickle opcodes.
	mayBeTorn := next[0] <= byte(last.TID>>56)+1
	stored, err := ts.isStored(t)
	if stored || !mayBeTorn {
		ts.storedEnd = last.Next()
	}
	return mayBeTorn && !stored && err == nil, err
}

// isStored reports whether a trailer shows that t is the data of an object, whose end may be torn like that of a log.
func (ts *TailSearch) isStored(t *FoundTxn) (bool, error) {
	var before, last [TrailerLen]byte
	if err := cmp.Or(ts.w.Peek(before[:], t.Pos-TrailerLen), ts.w.Peek(last[:], ts.w.End-TrailerLen)); err != nil {
		return false, err
	}
	ownerEndsFile := binary.BigEndian.Uint64(last[:]) == uint64(ts.w.End-TrailerLen-ts.pos)
	// In this log a transaction begins at ts.pos, so the one before t cannot have been written across it.
	previous := t.Origin - TrailerLen - int64(binary.BigEndian.Uint64(before[:]))
	ofAnotherLog := MagicLen <= previous && previous < ts.pos && ts.pos < t.Origin
	shift := t.Pos - t.Origin
	if beginsInOwner := shift > ts.pos; ofAnotherLog && beginsInOwner {
		ts.storedShift = shift
	}
	return ownerEndsFile || shift == ts.storedShift, nil
}

// maxOwnerSearch bounds the bytes in which readOwner looks for a record.
const maxOwnerSearch = 1 << 20

// readOwner sets ts.owner from the first record that points to ts.pos, because the header may be lost.
func (ts *TailSearch) readOwner() error {
	if ts.ownerRead {
		return nil
	}
	ts.ownerRead = true
	b := make([]byte, min(maxOwnerSearch, ts.w.End-ts.pos))
	if err := ts.w.Peek(b, ts.pos); err != nil {
		return err
	}
	pointer := binary.BigEndian.AppendUint64(nil, uint64(ts.pos))
	for i := TxnHeaderLen; i+RecordHeaderLen <= len(b); i++ {
		if !bytes.HasPrefix(b[i+RecordTxnOffset:], pointer) {
			continue
		}
		if rec, bad := ParseRecordHeader(b[i:], ts.pos+int64(i), maxPosition); bad == nil && rec.TID > ts.newest {
			ts.owner = rec.TID
			break
		}
	}
	return nil
}

// DescribeGap says where the log continues after the defective transaction at pos, which follows last.
func DescribeGap(pos int64, last storage.TID, next *FoundTxn) string {
	before := "its beginning"
	if last != 0 {
		before = "transaction " + pointintime.Describe(last, time.UTC)
	}
	text := fmt.Sprintf("the log has a gap at offset %d, between %s and transaction %s",
		pos, before, pointintime.Describe(next.TID, time.UTC))
	if next.Shifted() {
		text += fmt.Sprintf(", which was written at offset %d but is at %d, as after a repozo restore with a missing or wrong increment", next.Origin, next.Pos)
	}
	return text
}
