package offline

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// The walker reads a file that may be damaged anywhere. Unlike the scanner that Open uses, it
// reports each defect and continues. It relies on the redundancy of the format:
//
//   - A transaction's length is stored at both ends. If the two differ, the records decide, because
//     each holds the position of its transaction.
//   - If that yields no end, the bytes up to the next complete transaction are lost. A transaction is
//     complete if its lengths agree and its first record points to it, or it follows a gap (see gap.go).
//   - The tid is stored in the header and in every record. If tids do not increase, the following
//     transactions decide which one is wrong.
//   - A bad sector reads as zeros. A record whose header has any of them is not a record.
//
// The running time is linear for any input: each step is proportional to the bytes that it covers,
// and no byte is covered more than a few times.

// walker splits a file into segments, and segments into record spans. It is not safe for concurrent
// use.
type walker struct {
	path    string
	isFence func(path string, pos int64) (bool, error) // see Tools
	sectors *sectorReader                              // what w reads
	w       datafs.Window
	end     int64       // size of the file when it was opened, or the fence of a byte copy
	last    storage.TID // last tid that was in order
	live    bool        // see Options.Live
	found   func(Finding)
	small   [datafs.MaxRecordHeaderLen]byte // buffer for reads before the window
	// unshifted is the range that shiftedAfter has last searched in vain.
	unshifted struct{ from, to int64 }
}

// segment is a part of the file: a transaction or a damaged region.
type segment struct {
	datafs.TxnHeader
	next     int64 // start of the next segment
	complete bool  // whether it is a transaction
	inOrder  bool  // whether its records confirm its tid, or the tid fits its neighbors
	// tail is true for a damaged region or an unfinished transaction that no complete transaction
	// follows. It is probably an interrupted write.
	tail    bool
	damaged bool // whether the header or trailer had a finding
	badMeta bool // whether the metadata lengths are wrong
}

// next reads the segment at pos, which is before the end of the file.
func (w *walker) next(ctx context.Context, pos int64) (segment, error) {
	p := segment{TxnHeader: datafs.TxnHeader{Pos: pos}}
	if err := ctx.Err(); err != nil {
		return p, err
	}
	if fenced, err := w.endAtFence(&p); fenced || err != nil {
		return p, err
	}
	if w.end-pos < datafs.MinTxnLen {
		err := w.markTail(ctx, &p)
		return p, err
	}
	b, err := w.peek(pos, datafs.TxnHeaderLen)
	if err != nil {
		return p, err
	}
	var length uint64
	p.TxnHeader, length = datafs.DecodeTxnHeader(b, pos)
	known, err := w.lengthsAgree(&p, length)
	if !known && err == nil {
		var gap bool
		if gap, err = w.skipGap(ctx, &p); gap || err != nil {
			return p, err
		}
		known, err = w.extent(ctx, &p)
	}
	if err != nil {
		return p, err
	}
	if !known {
		next, err := w.resync(ctx, pos+1)
		if err == nil && next < 0 {
			err = w.markTail(ctx, &p)
		} else if err == nil {
			w.markLost(&p, next, "no complete transaction between this offset and the next transaction")
		}
		return p, err
	}
	p.complete, p.next = true, p.TxnHeader.Next()
	return p, w.checkHeader(ctx, &p)
}

// endAtFence reports whether a byte copy has yet to commit the bytes from p on (rule V18). It then ends the
// walk there, and makes p empty.
func (w *walker) endAtFence(p *segment) (bool, error) {
	if w.end-p.Pos < datafs.TxnHeaderLen {
		return false, nil
	}
	if b, err := w.peek(p.Pos, datafs.TxnHeaderLen); err != nil || !datafs.IsUndecided(b) {
		return false, err
	}
	if fenced, err := w.isFence(w.path, p.Pos); !fenced {
		return false, err
	}
	w.found(Finding{Kind: kindUnfinished, Offset: p.Pos, Length: w.end - p.Pos, Warning: true,
		Text: "a resync has not finished filling the file; the bytes from this offset on are not committed"})
	p.next, p.tail, w.end = p.Pos, true, p.Pos
	return true, nil
}

// shiftedAfter returns the next finished transaction after the one at pos if it is shifted, or else nil.
func (w *walker) shiftedAfter(ctx context.Context, pos int64) (*datafs.FoundTxn, error) {
	if w.unshifted.from <= pos && pos < w.unshifted.to {
		return nil, nil
	}
	next, err := datafs.SearchTail(w.w.File, pos, w.end, w.last).First(ctx, func(t *datafs.FoundTxn) bool {
		return t.Pos > pos && t.Finished()
	})
	if err != nil || next != nil && next.Shifted() {
		return next, err
	}
	w.unshifted.from, w.unshifted.to = pos, w.end
	if next != nil {
		w.unshifted.to = next.Pos
	}
	return nil, nil
}

// skipGap reports whether the log continues at a shifted position, and then makes p the region before that.
// The lengths in p would lead past it.
func (w *walker) skipGap(ctx context.Context, p *segment) (bool, error) {
	next, err := w.shiftedAfter(ctx, p.Pos)
	if next != nil {
		w.markLost(p, next.Pos, datafs.DescribeGap(p.Pos, w.last, next))
	}
	return next != nil, err
}

// markLost makes p a damaged region that extends to next.
func (w *walker) markLost(p *segment, next int64, text string) {
	p.next, p.damaged = next, true
	w.found(Finding{Kind: kindLength, Offset: p.Pos, Length: next - p.Pos, TID: p.TID, Text: text})
}

// markTail extends p, which no finished transaction follows, to the end of the file.
func (w *walker) markTail(ctx context.Context, p *segment) error {
	p.next, p.tail, p.damaged = w.end, true, true
	f := Finding{
		Kind:   kindTruncated,
		Offset: p.Pos,
		Length: w.end - p.Pos,
		TID:    p.TID,
		Text:   "the file ends with bytes that do not form a complete transaction",
	}
	if p.complete {
		f.Kind, f.Text = kindUnfinished, "the transaction was voted but not finished; the next open for writing removes it"
	}
	next, err := datafs.SearchTail(w.w.File, p.Pos, w.end, w.last).Proof(ctx, p.Status == datafs.StatusCheckpoint)
	switch {
	case next != nil:
		w.markLost(p, w.end, datafs.DescribeGap(p.Pos, w.last, next))
	case err == nil && !w.live:
		w.found(f)
	}
	return err
}

// lengthsAgree reports whether the trailer of p confirms the length in its header. It sets p.length if that
// fits the file. If the metadata does not fit, firstSpan reports its lengths as wrong.
func (w *walker) lengthsAgree(p *segment, length uint64) (bool, error) {
	if length < datafs.TxnHeaderLen || length > uint64(w.end-p.Pos-datafs.TrailerLen) {
		return false, nil
	}
	p.Length = int64(length)
	return w.trailerIs(p.End(), length)
}

// extent determines the end of a transaction whose lengths differ, and reports whether it succeeded.
func (w *walker) extent(ctx context.Context, p *segment) (bool, error) {
	fits := p.Length != 0
	wrong := func(text string) {
		p.damaged = true
		w.found(Finding{Kind: kindLength, Offset: p.Pos, TID: p.TID, Text: text})
	}
	q, err := w.recordsEnd(ctx, p.TxnHeader)
	if err != nil {
		return false, err
	}
	if q > p.Records() {
		if fits && q == p.Pos+p.Length {
			wrong("wrong length in the transaction trailer")
			return true, nil
		}
		same, err := w.trailerIs(q, uint64(q-p.Pos))
		if err != nil {
			return false, err
		}
		if same {
			p.Length = q - p.Pos
			wrong("wrong length in the transaction header")
			return true, nil
		}
	}
	if fits && p.HeaderLen() <= p.Length && p.TxnHeader.Next() < w.end {
		follows, err := w.completeAt(p.TxnHeader.Next())
		if follows {
			wrong("wrong length in the transaction trailer")
		}
		return follows, err
	}
	return false, nil
}

// trailerIs reports whether the 8 bytes at off equal length.
func (w *walker) trailerIs(off int64, length uint64) (bool, error) {
	if off+datafs.TrailerLen > w.end {
		return false, nil
	}
	b, err := w.peek(off, datafs.TrailerLen)
	return err == nil && binary.BigEndian.Uint64(b) == length, err
}

// recordsEnd follows the transaction's records and returns the end of the last one.
func (w *walker) recordsEnd(ctx context.Context, h datafs.TxnHeader) (int64, error) {
	for q, n := h.Records(), 0; ; n++ {
		if n%1024 == 1023 && ctx.Err() != nil {
			return 0, ctx.Err()
		}
		rec, ok, err := w.recordOf(q, w.end-datafs.TrailerLen, h.Pos)
		if !ok || err != nil {
			return q, err
		}
		q = rec.Next()
	}
}

// recordOf reads the record at pos, which must end at or before end. It reports whether this is a
// valid record of the transaction at txn.
func (w *walker) recordOf(pos, end, txn int64) (datafs.RecordHeader, bool, error) {
	if end-pos < datafs.MaxRecordHeaderLen-datafs.PointerLen+1 {
		return datafs.RecordHeader{}, false, nil
	}
	b, err := w.peek(pos, int(min(datafs.MaxRecordHeaderLen, end-pos)))
	if err != nil {
		return datafs.RecordHeader{}, false, err
	}
	rec, bad := datafs.ParseRecordHeader(b, pos, end)
	return rec, bad == nil && rec.Txn == txn, nil
}

// peek returns n ≤ datafs.MaxRecordHeaderLen bytes at off, valid until the next call. It never moves the
// window backwards.
func (w *walker) peek(off int64, n int) ([]byte, error) {
	if off >= w.w.Start() {
		return w.w.At(off, n)
	}
	b := w.small[:n]
	return b, osfile.ReadFull(w.w.File, b, off)
}

// checkHeader checks the status and tid of a transaction whose extent is known.
func (w *walker) checkHeader(ctx context.Context, p *segment) error {
	report := func(kind, text string) {
		p.damaged = true
		w.found(Finding{Kind: kind, Offset: p.Pos, Length: p.next - p.Pos, TID: p.TID, Text: text})
	}
	switch p.Status {
	case storage.StatusNormal, storage.StatusPacked, datafs.StatusUndone:
	case datafs.StatusCheckpoint:
		next, err := w.resync(ctx, p.next)
		if err != nil {
			return err
		}
		if next < 0 {
			if shifted, err := w.shiftedAfter(ctx, p.Pos); err != nil {
				return err
			} else if shifted == nil {
				return w.markTail(ctx, p)
			}
		}
		report(kindStatus, "unfinished transaction is followed by other transactions")
	default:
		report(kindStatus, fmt.Sprintf("transaction status is %q", byte(p.Status)))
	}
	switch {
	case p.TID == 0 || p.TID > storage.MaxTID:
		report(kindTID, "invalid transaction id")
		return nil
	case p.TID > storage.MaxGivenTID:
		report(kindTID, `transaction id is too large to allow later commits; "zeoraid fs recover" assigns a new id in its copy`)
		return nil
	}
	genuine, err := w.recordsAgree(p)
	if err != nil {
		return err
	}
	if genuine {
		if p.TID <= w.last {
			w.found(Finding{Kind: kindTID, Offset: p.Pos, Length: p.next - p.Pos, TID: p.TID, Warning: true,
				Text: fmt.Sprintf("transaction id is not later than the preceding id %v: a clock was wrong, or the transaction was copied", w.last)})
		}
		p.inOrder, w.last = true, p.TID
		return nil
	}
	if p.TID <= w.last {
		report(kindTID, fmt.Sprintf("transaction id is not later than the preceding id %v", w.last))
		return nil
	}
	outlier, err := w.isOutlier(p.TxnHeader)
	if err != nil {
		return err
	}
	if outlier {
		report(kindTID, "transaction id is later than the ids of the following transactions")
		return nil
	}
	p.inOrder, w.last = true, p.TID
	return nil
}

// recordsAgree reports whether the first record of p has the same tid as the header. The tid is
// then genuine, even if it is out of order.
func (w *walker) recordsAgree(p *segment) (bool, error) {
	rec, ok, err := w.recordOf(p.Records(), p.End(), p.Pos)
	return ok && rec.TID == p.TID, err
}

// lookahead is the number of following transactions that isOutlier considers.
const lookahead = 8

// isOutlier reports whether more of the following tids lie between the last tid and h's than after
// h's. For a transaction without records, only the next tid counts, so that Check judges a copy as
// Recover did; see salvager.dropOutOfOrder.
func (w *walker) isOutlier(h datafs.TxnHeader) (bool, error) {
	between, after, most := 0, 0, lookahead
	if h.Records() == h.End() {
		most = 1
	}
	for pos, i := h.Next(), 0; i < most && w.end-pos >= datafs.MinTxnLen; i++ {
		var b [datafs.TxnHeaderLen]byte
		if err := w.w.Peek(b[:], pos); err != nil {
			return false, err
		}
		next, bad := datafs.ParseTxnHeader(b[:], pos, w.end)
		if bad != nil {
			break
		}
		if next.TID <= h.TID {
			if next.TID > w.last {
				between++
			}
		} else if i == 0 {
			return false, nil // the usual case
		} else {
			after++
		}
		pos = next.Next()
	}
	return between > after, nil
}

// resync returns the position of the first complete transaction at or after from, or -1 if there is
// none. Unfinished transactions do not count, because several may be in flight in a live file.
func (w *walker) resync(ctx context.Context, from int64) (int64, error) {
	const step = datafs.WindowSize - datafs.TxnHeaderLen
	look := datafs.Window{File: w.w.File, End: w.end}
	for ; w.end-from >= datafs.MinTxnLen; from += step {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		b, err := look.At(from, int(min(datafs.WindowSize, w.end-from)))
		if err != nil {
			return 0, err
		}
		for i := 0; i+datafs.TxnHeaderLen <= len(b) && i < step; i++ {
			if !datafs.MayBeTxnHeader(b[i:]) || datafs.IsUndecided(b[i:]) {
				continue
			}
			h, bad := datafs.ParseTxnHeader(b[i:], from+int64(i), w.end)
			if bad != nil {
				continue
			}
			whole, err := w.isComplete(h, &look)
			if whole || err != nil {
				return h.Pos, err
			}
		}
	}
	return -1, nil
}

// maxEmptyTxns bounds the number of empty transactions that isComplete skips to find one with
// records.
const maxEmptyTxns = 32

// isComplete reports whether h is the header of a transaction whose lengths agree and whose first
// record points to it. An empty transaction is weak evidence, and counts only if a transaction with
// records or the end of the file follows.
func (w *walker) isComplete(h datafs.TxnHeader, look *datafs.Window) (bool, error) {
	var buf [datafs.MaxRecordHeaderLen]byte
	for last, i := w.last, 0; i < maxEmptyTxns; i++ {
		if err := look.Peek(buf[:datafs.TrailerLen], h.End()); err != nil {
			return false, err
		}
		if binary.BigEndian.Uint64(buf[:]) != uint64(h.Length) {
			return false, nil
		}
		if h.Records() < h.End() {
			part := buf[:min(datafs.MaxRecordHeaderLen, h.End()-h.Records())]
			if err := look.Peek(part, h.Records()); err != nil {
				return false, err
			}
			rec, bad := datafs.ParseRecordHeader(part, h.Records(), h.End())
			return bad == nil && rec.Txn == h.Pos && rec.TID == h.TID, nil
		}
		if h.TID <= last {
			return false, nil
		}
		if h.Next() == w.end {
			return true, nil
		}
		if w.end-h.Next() < datafs.MinTxnLen {
			return false, nil
		}
		if err := look.Peek(buf[:datafs.TxnHeaderLen], h.Next()); err != nil {
			return false, err
		}
		next, bad := datafs.ParseTxnHeader(buf[:], h.Next(), w.end)
		if bad != nil {
			return false, nil
		}
		last, h = h.TID, next
	}
	return false, nil
}

// completeAt reports whether a complete transaction begins at pos.
func (w *walker) completeAt(pos int64) (bool, error) {
	if w.end-pos < datafs.MinTxnLen {
		return false, nil
	}
	var buf [datafs.TxnHeaderLen]byte
	if err := osfile.ReadFull(w.w.File, buf[:], pos); err != nil {
		return false, err
	}
	h, bad := datafs.ParseTxnHeader(buf[:], pos, w.end)
	if bad != nil {
		return false, nil
	}
	return w.isComplete(h, &datafs.Window{File: w.w.File, End: w.end})
}

// nextRecord returns the position of the first valid record of p at or after from, or -1 if there
// is none. It searches for the transaction's position, which every record holds.
func (w *walker) nextRecord(ctx context.Context, from int64, p *segment) (int64, error) {
	var want [8]byte
	binary.BigEndian.PutUint64(want[:], uint64(p.Pos))
	look := datafs.Window{File: w.w.File, End: p.End()}
	for p.End()-from > datafs.RecordHeaderLen {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		n := int(min(datafs.WindowSize, p.End()-from))
		b, err := look.At(from, n)
		if err != nil {
			return 0, err
		}
		for i := datafs.RecordTxnOffset; ; i++ {
			hit := bytes.Index(b[i:], want[:])
			if hit < 0 {
				break
			}
			i += hit
			pos := from + int64(i-datafs.RecordTxnOffset)
			var head [datafs.MaxRecordHeaderLen]byte
			part := head[:min(datafs.MaxRecordHeaderLen, p.End()-pos)]
			if err := look.Peek(part, pos); err != nil {
				return 0, err
			}
			if rec, bad := datafs.ParseRecordHeader(part, pos, p.End()); bad == nil && rec.Txn == p.Pos {
				return pos, nil
			}
		}
		if n < datafs.WindowSize {
			break
		}
		from += datafs.WindowSize - datafs.RecordTxnOffset - int64(len(want)) + 1
	}
	return -1, nil
}

// strayRecords yields the records in the damaged region from pos to end, until yield returns false.
// A record counts only if its transaction pointer refers to an earlier position in the region.
func (w *walker) strayRecords(ctx context.Context, pos, end int64, yield func(datafs.RecordHeader) (bool, error)) error {
	look := datafs.Window{File: w.w.File, End: w.end}
	start := pos
	for n := 0; end-pos > datafs.RecordHeaderLen; n++ {
		if n%datafs.WindowSize == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		b, err := look.At(pos, int(min(datafs.MaxRecordHeaderLen, end-pos)))
		if err != nil {
			return err
		}
		txn := binary.BigEndian.Uint64(b[24:])
		if txn < uint64(start) || txn >= uint64(pos) {
			pos++
			continue
		}
		rec, bad := datafs.ParseRecordHeader(b, pos, end)
		if bad != nil || rec.TID == 0 || rec.TID > storage.MaxTID || w.hasBadHeader(pos) {
			pos++
			continue
		}
		if more, err := yield(rec); !more || err != nil {
			return err
		}
		pos = rec.Next()
	}
	return nil
}

// recordSpan is a part of a transaction: a record or invalid bytes.
type recordSpan struct {
	datafs.RecordHeader
	next    int64 // start of the next span
	garbage bool  // whether the bytes are not a record
	badPrev bool  // whether prev was invalid and is set to 0
	badBack bool  // whether back was invalid and is set to 0
}

// firstSpan returns the position of the first record of p.
func (w *walker) firstSpan(ctx context.Context, p *segment) (int64, error) {
	if p.Records() <= p.End() {
		ok, err := w.plausible(p.Records(), p)
		if ok || err != nil || !p.badMeta && w.hasBadHeader(p.Records()) {
			return p.Records(), err
		}
	}
	// The metadata lengths in the header may be wrong.
	pos, err := w.nextRecord(ctx, p.Pos+datafs.TxnHeaderLen, p)
	if err != nil || p.Records() <= p.End() && (pos < 0 || pos == p.Records()) {
		return p.Records(), err
	}
	p.damaged, p.badMeta = true, true
	w.found(Finding{Kind: kindLength, Offset: p.Pos, TID: p.TID, Text: "invalid user, description or extension length"})
	if pos < 0 {
		return p.End(), nil
	}
	return pos, nil
}

// plausible reports whether a record of p begins at pos, or p ends there.
func (w *walker) plausible(pos int64, p *segment) (bool, error) {
	if pos == p.End() {
		return true, nil
	}
	if p.End()-pos < datafs.RecordHeaderLen+1 {
		return false, nil
	}
	b, err := w.peek(pos, datafs.RecordHeaderLen)
	if err != nil {
		return false, err
	}
	// Either field may be damaged.
	return p.TID != 0 && binary.BigEndian.Uint64(b[8:]) == uint64(p.TID) || binary.BigEndian.Uint64(b[24:]) == uint64(p.Pos), nil
}

// hasBadHeader reports whether the header of a record at pos was unreadable.
func (w *walker) hasBadHeader(pos int64) bool {
	return w.sectors.isBad(pos, pos+datafs.RecordHeaderLen)
}

// span reads the span at pos, which is before the end of p.
func (w *walker) span(ctx context.Context, pos int64, p *segment) (recordSpan, error) {
	it := recordSpan{RecordHeader: datafs.RecordHeader{Pos: pos}}
	if err := ctx.Err(); err != nil {
		return it, err
	}
	ok, err := w.plausible(pos, p)
	if err != nil {
		return it, err
	}
	if !ok || w.hasBadHeader(pos) {
		it.garbage = true
		it.next, err = w.nextOrEnd(ctx, pos+1, p)
		w.reportSpan(&it, p, kindRecord, "bytes in the transaction do not form a valid record")
		return it, err
	}
	n := int(min(datafs.MaxRecordHeaderLen, p.End()-pos))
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
	case w.sectors.isBad(pos, it.next):
		w.reportSpan(&it, p, kindUnreadable, "a part of the record is in a bad sector")
		it.badBack = it.Size == 0
		return it, nil
	case it.Txn != p.Pos:
		w.reportSpan(&it, p, kindRecord, fmt.Sprintf("record points to a transaction at offset %d, but is in the transaction at offset %d", it.Txn, p.Pos))
	case it.TID != p.TID:
		w.reportSpan(&it, p, kindTID, fmt.Sprintf("record has tid %v, but its transaction has tid %v", it.TID, p.TID))
	}
	if it.Size == 0 {
		if datafs.PointsBack(back, pos) {
			it.Back = int64(back)
		} else {
			it.badBack = true
			w.reportSpan(&it, p, kindBack, "back pointer does not point to an earlier record")
		}
	}
	return it, nil
}

// decodeFields decodes the fields that do not affect the record's extent.
func (w *walker) decodeFields(it *recordSpan, b []byte) (back uint64, wrong []Finding) {
	it.OID = storage.OID(binary.BigEndian.Uint64(b))
	it.TID = storage.TID(binary.BigEndian.Uint64(b[8:]))
	it.Txn = int64(binary.BigEndian.Uint64(b[24:]))
	if prev := binary.BigEndian.Uint64(b[16:]); datafs.PointsBack(prev, it.Pos) {
		it.Prev = int64(prev)
	} else {
		it.badPrev = true
		wrong = append(wrong, Finding{Kind: kindPrevious, Text: "previous-record pointer does not point to an earlier record"})
	}
	if binary.BigEndian.Uint16(b[32:]) != 0 {
		wrong = append(wrong, Finding{Kind: kindRecord, Text: "record belongs to a version; ZODB 3.9 removed support for versions"})
	}
	if len(b) == datafs.MaxRecordHeaderLen {
		back = binary.BigEndian.Uint64(b[datafs.RecordHeaderLen:])
	}
	return back, wrong
}

// recordExtent determines the end of a record whose header claims size and is followed by the 8
// bytes in back.
func (w *walker) recordExtent(ctx context.Context, it *recordSpan, p *segment, size, back uint64) error {
	left := p.End() - it.Data()
	fits := size <= uint64(left) && (size > 0 || left >= datafs.PointerLen)
	if fits {
		it.Size = int64(size)
		it.next = it.RecordHeader.Next()
		if ok, err := w.plausible(it.next, p); ok || err != nil || w.hasBadHeader(it.next) {
			return err
		}
	}
	next, err := w.nextOrEnd(ctx, it.Data()+1, p)
	if err != nil {
		return err
	}
	if fits && next > it.next {
		// Either size is wrong, or the following bytes are not a record.
		keep := datafs.PointsBack(back, it.Pos)
		if size > 0 {
			if keep, err = w.endsPickle(it.next, next); err != nil {
				return err
			}
		}
		if keep {
			return nil
		}
	}
	it.next, it.Size = next, next-it.Data()
	w.reportSpan(it, p, kindLength, "invalid record data length")
	return nil
}

// endsPickle reports whether first is the more likely end of a record's data. It is, unless only
// second follows the end of a pickle.
func (w *walker) endsPickle(first, second int64) (bool, error) {
	var b [2]byte
	for i, end := range []int64{first, second} {
		if err := osfile.ReadFull(w.w.File, b[i:i+1], end-1); err != nil {
			return false, err
		}
	}
	return b[0] == pickle.Stop || b[1] != pickle.Stop, nil
}

// nextOrEnd is like nextRecord, but returns the end of p if there is no record.
func (w *walker) nextOrEnd(ctx context.Context, from int64, p *segment) (int64, error) {
	next, err := w.nextRecord(ctx, from, p)
	if next < 0 {
		next = p.End()
	}
	return next, err
}

func (w *walker) reportSpan(it *recordSpan, p *segment, kind, text string) {
	f := Finding{Kind: kind, Offset: it.Pos, Length: it.next - it.Pos, TID: p.TID, Text: text}
	if !it.garbage {
		f.OID, f.Object = it.OID, true
	}
	w.found(f)
}

// headerAt reads the target of a pointer in a record of oid with the given tid. If the target is
// invalid, the string describes why.
func (w *walker) headerAt(pos int64, oid storage.OID, tid storage.TID) (datafs.RecordHeader, string, error) {
	var buf [datafs.MaxRecordHeaderLen]byte
	b := buf[:min(datafs.MaxRecordHeaderLen, max(0, w.end-pos))]
	if err := osfile.ReadFull(w.w.File, b, pos); err != nil {
		return datafs.RecordHeader{}, "", err
	}
	rec, bad := datafs.ParseRecordHeader(b, pos, w.end-datafs.TrailerLen)
	switch {
	case w.hasBadHeader(pos), bad == nil && rec.Size == 0 && w.sectors.isBad(pos, rec.Next()):
		return rec, "the target is in a bad sector", nil
	case bad != nil:
		return rec, "the target is not a record: " + bad.Reason, nil
	case rec.OID != oid:
		return rec, fmt.Sprintf("the target record belongs to object %v", rec.OID), nil
	}
	var head [datafs.TxnHeaderLen]byte
	if err := osfile.ReadFull(w.w.File, head[:], rec.Txn); err != nil {
		return rec, "", err
	}
	// Either the header or the record may be damaged.
	h, length := datafs.DecodeTxnHeader(head[:], rec.Txn)
	switch {
	case w.sectors.isBad(rec.Txn, rec.Txn+datafs.TxnHeaderLen): // it shows nothing
	case rec.TID > tid && h.TID != rec.TID: // otherwise the tids are merely out of order
		return rec, "the target record has a later tid", nil
	case h.TID != rec.TID && uint64(rec.Next()-rec.Txn) > length:
		return rec, "the target record is not in the transaction that it points to", nil
	}
	return rec, "", nil
}

// dataOf follows back pointers from rec to the record that holds the data, or to a deletion, whose
// size and back pointer are 0. If the chain is broken, the string describes why.
func (w *walker) dataOf(ctx context.Context, rec datafs.RecordHeader) (datafs.RecordHeader, string, error) {
	for n := 0; rec.Size == 0 && rec.Back != 0; n++ {
		if n%1024 == 1023 && ctx.Err() != nil {
			return rec, "", ctx.Err()
		}
		to, bad, err := w.headerAt(rec.Back, rec.OID, rec.TID)
		if bad != "" || err != nil {
			return rec, bad, err
		}
		rec = to
	}
	return rec, "", nil
}
