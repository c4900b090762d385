package filestorage

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// recordSpan is a part of a transaction: a record, or bytes that are none.
type recordSpan struct {
	recordHeader
	next    int64 // where the next item begins
	garbage bool  // the bytes up to next are no record
	resized bool  // the length of the data was wrong, size is what is there
	badPrev bool  // prev is 0 because it did not point backwards
	badBack bool  // likewise back
}

// firstSpan returns where the records of p begin.
func (w *walker) firstSpan(ctx context.Context, p *segment) (int64, error) {
	if p.records() <= p.end() {
		ok, err := w.plausible(p.records(), p)
		if ok || err != nil {
			return p.records(), err
		}
	}
	// The metadata may have another length than the header says.
	pos, err := w.nextRecord(ctx, p.pos+txnHeaderLen, p)
	if err != nil || p.records() <= p.end() && (pos < 0 || pos == p.records()) {
		return p.records(), err
	}
	p.damaged, p.badMeta = true, true
	w.found(Finding{Kind: kindLength, Offset: p.pos, TID: p.tid, Text: "invalid user, description or extension length"})
	if pos < 0 {
		return p.end(), nil
	}
	return pos, nil
}

// plausible tells whether a record of p begins at pos, or p ends there.
func (w *walker) plausible(pos int64, p *segment) (bool, error) {
	if pos == p.end() {
		return true, nil
	}
	if p.end()-pos < recordHeaderLen+1 {
		return false, nil
	}
	b, err := w.peek(pos, recordHeaderLen)
	if err != nil {
		return false, err
	}
	// One of the two may be damaged.
	return p.tid != 0 && binary.BigEndian.Uint64(b[8:]) == uint64(p.tid) || binary.BigEndian.Uint64(b[24:]) == uint64(p.pos), nil
}

// span reads what is at pos, which is before the end of p.
func (w *walker) span(ctx context.Context, pos int64, p *segment) (recordSpan, error) {
	it := recordSpan{recordHeader: recordHeader{pos: pos}}
	if err := ctx.Err(); err != nil {
		return it, err
	}
	ok, err := w.plausible(pos, p)
	if err != nil {
		return it, err
	}
	if !ok {
		it.garbage = true
		it.next, err = w.nextOrEnd(ctx, pos+1, p)
		w.reportSpan(&it, p, kindRecord, "bytes in the transaction do not form a valid record")
		return it, err
	}
	n := int(min(maxRecordHeaderLen, p.end()-pos))
	b, err := w.peek(pos, n)
	if err != nil {
		return it, err
	}
	back, wrong := w.decodeFields(&it, b)
	size := binary.BigEndian.Uint64(b[34:])
	if err := w.recordExtent(ctx, &it, p, size, back); err != nil {
		return it, err
	}
	for _, f := range wrong {
		w.reportSpan(&it, p, f.Kind, f.Text)
	}
	switch {
	case it.txn != p.pos:
		w.reportSpan(&it, p, kindRecord, fmt.Sprintf("record points to a transaction at offset %d, but is in the transaction at offset %d", it.txn, p.pos))
	case it.tid != p.tid:
		w.reportSpan(&it, p, kindTID, fmt.Sprintf("record has tid %v, but its transaction has tid %v", it.tid, p.tid))
	}
	if it.size == 0 {
		if pointsBack(back, pos) {
			it.back = int64(back)
		} else {
			it.badBack = true
			w.reportSpan(&it, p, kindBack, "back pointer does not point to an earlier record")
		}
	}
	return it, nil
}

// decodeFields reads those fields that do not matter for the record's extent.
func (w *walker) decodeFields(it *recordSpan, b []byte) (back uint64, wrong []Finding) {
	it.oid = storage.OID(binary.BigEndian.Uint64(b))
	it.tid = storage.TID(binary.BigEndian.Uint64(b[8:]))
	it.txn = int64(binary.BigEndian.Uint64(b[24:]))
	if prev := binary.BigEndian.Uint64(b[16:]); pointsBack(prev, it.pos) {
		it.prev = int64(prev)
	} else {
		it.badPrev = true
		wrong = append(wrong, Finding{Kind: kindPrevious, Text: "previous-record pointer does not point to an earlier record"})
	}
	if binary.BigEndian.Uint16(b[32:]) != 0 {
		wrong = append(wrong, Finding{Kind: kindRecord, Text: "record belongs to a version; ZODB 3.9 removed support for versions"})
	}
	if len(b) == maxRecordHeaderLen {
		back = binary.BigEndian.Uint64(b[recordHeaderLen:])
	}
	return back, wrong
}

// recordExtent finds out where the record ends whose header says size, with the 8 bytes
// back after it.
func (w *walker) recordExtent(ctx context.Context, it *recordSpan, p *segment, size, back uint64) error {
	left := p.end() - it.data()
	fits := size <= uint64(left) && (size > 0 || left >= pointerLen)
	if fits {
		it.size = int64(size)
		it.next = it.recordHeader.next()
		if ok, err := w.plausible(it.next, p); ok || err != nil {
			return err
		}
	}
	next, err := w.nextOrEnd(ctx, it.data()+1, p)
	if err != nil {
		return err
	}
	if fits && next > it.next {
		// Either size is wrong, or what follows is no record.
		keep := pointsBack(back, it.pos)
		if size > 0 {
			if keep, err = w.endsPickle(it.next, next); err != nil {
				return err
			}
		}
		if keep {
			return nil
		}
	}
	it.resized, it.next, it.size = true, next, next-it.data()
	w.reportSpan(it, p, kindLength, "invalid record data length")
	return nil
}

// endsPickle tells which of two places is more likely the end of data: the first
// one, unless only the second one follows the end of a pickle.
func (w *walker) endsPickle(first, second int64) (bool, error) {
	var b [2]byte
	for i, end := range []int64{first, second} {
		if err := osfile.ReadFull(w.w.r, b[i:i+1], end-1); err != nil {
			return false, err
		}
	}
	return b[0] == pickle.Stop || b[1] != pickle.Stop, nil
}

// nextOrEnd is nextRecord, or the end of p.
func (w *walker) nextOrEnd(ctx context.Context, from int64, p *segment) (int64, error) {
	next, err := w.nextRecord(ctx, from, p)
	if next < 0 {
		next = p.end()
	}
	return next, err
}

func (w *walker) reportSpan(it *recordSpan, p *segment, kind, text string) {
	f := Finding{Kind: kind, Offset: it.pos, Length: it.next - it.pos, TID: p.tid, Text: text}
	if !it.garbage {
		f.OID, f.Object = it.oid, true
	}
	w.found(f)
}

// headerAt reads the record at pos, of which nothing is known but that a record of
// oid, not later than tid, points to it. The text says what is wrong with it.
func (w *walker) headerAt(pos int64, oid storage.OID, tid storage.TID) (recordHeader, string, error) {
	var buf [maxRecordHeaderLen]byte
	b := buf[:min(maxRecordHeaderLen, max(0, w.end-pos))]
	if err := osfile.ReadFull(w.w.r, b, pos); err != nil {
		return recordHeader{}, "", err
	}
	rec, bad := parseRecordHeader(b, pos, w.end-trailerLen)
	switch {
	case bad != nil:
		return rec, "the target is not a record: " + bad.reason, nil
	case rec.oid != oid:
		return rec, fmt.Sprintf("the target record belongs to object %v", rec.oid), nil
	}
	var head [txnHeaderLen]byte
	if err := osfile.ReadFull(w.w.r, head[:], rec.txn); err != nil {
		return rec, "", err
	}
	// One of the two may be damaged in that transaction.
	h, length := decodeTxnHeader(head[:], rec.txn)
	switch {
	case rec.tid > tid && h.tid != rec.tid: // else the tids step back, see steps.go
		return rec, "the target record has a later tid", nil
	case h.tid != rec.tid && uint64(rec.next()-rec.txn) > length:
		return rec, "the target record is not in the transaction that it points to", nil
	}
	return rec, "", nil
}

// dataOf follows the back pointers from rec to the record with the data, the one
// with size 0 and back 0 for a deletion. The text says what is wrong on the way.
func (w *walker) dataOf(ctx context.Context, rec recordHeader) (recordHeader, string, error) {
	for n := 0; rec.size == 0 && rec.back != 0; n++ {
		if n%1024 == 1023 && ctx.Err() != nil {
			return rec, "", ctx.Err()
		}
		to, bad, err := w.headerAt(rec.back, rec.oid, rec.tid)
		if bad != "" || err != nil {
			return rec, bad, err
		}
		rec = to
	}
	return rec, "", nil
}
