package filestorage

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"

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
	sectors *sectorReader // what w reads
	w       window
	end     int64       // size of the file when it was opened, or the fence of a byte copy
	last    storage.TID // last tid that was in order
	live    bool        // see InspectOptions.Live
	found   func(Finding)
	small   [maxRecordHeaderLen]byte // buffer for reads before the window
	// unshifted is the range that shiftedAfter has last searched in vain.
	unshifted struct{ from, to int64 }
}

// segment is a part of the file: a transaction or a damaged region.
type segment struct {
	txnHeader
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
	p := segment{txnHeader: txnHeader{pos: pos}}
	if err := ctx.Err(); err != nil {
		return p, err
	}
	if fenced, err := w.endAtFence(&p); fenced || err != nil {
		return p, err
	}
	if w.end-pos < minTxnLen {
		err := w.markTail(ctx, &p)
		return p, err
	}
	b, err := w.peek(pos, txnHeaderLen)
	if err != nil {
		return p, err
	}
	var length uint64
	p.txnHeader, length = decodeTxnHeader(b, pos)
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
	p.complete, p.next = true, p.txnHeader.next()
	return p, w.checkHeader(ctx, &p)
}

// endAtFence reports whether a byte copy has yet to commit the bytes from p on (rule V18). It then ends the
// walk there, and makes p empty.
func (w *walker) endAtFence(p *segment) (bool, error) {
	if w.end-p.pos < txnHeaderLen {
		return false, nil
	}
	if b, err := w.peek(p.pos, txnHeaderLen); err != nil || !isUndecided(b) {
		return false, err
	}
	if fenced, err := isFence(w.path, p.pos); !fenced {
		return false, err
	}
	w.found(Finding{Kind: kindUnfinished, Offset: p.pos, Length: w.end - p.pos, Warning: true,
		Text: "a resync has not finished filling the file; the bytes from this offset on are not committed"})
	p.next, p.tail, w.end = p.pos, true, p.pos
	return true, nil
}

// shiftedAfter returns the next finished transaction after the one at pos if it is shifted, or else nil.
func (w *walker) shiftedAfter(ctx context.Context, pos int64) (*foundTxn, error) {
	if w.unshifted.from <= pos && pos < w.unshifted.to {
		return nil, nil
	}
	next, err := searchTail(w.w.r, pos, w.end, w.last).first(ctx, func(t *foundTxn) bool { return t.pos > pos && t.finished() })
	if err != nil || next != nil && next.shifted() {
		return next, err
	}
	if w.unshifted.from, w.unshifted.to = pos, w.end; next != nil {
		w.unshifted.to = next.pos
	}
	return nil, nil
}

// skipGap reports whether the log continues at a shifted position, and then makes p the region before that.
// The lengths in p would lead past it.
func (w *walker) skipGap(ctx context.Context, p *segment) (bool, error) {
	next, err := w.shiftedAfter(ctx, p.pos)
	if next != nil {
		w.markLost(p, next.pos, describeGap(p.pos, w.last, next))
	}
	return next != nil, err
}

// markLost makes p a damaged region that extends to next.
func (w *walker) markLost(p *segment, next int64, text string) {
	p.next, p.damaged = next, true
	w.found(Finding{Kind: kindLength, Offset: p.pos, Length: next - p.pos, TID: p.tid, Text: text})
}

// markTail extends p, which no finished transaction follows, to the end of the file.
func (w *walker) markTail(ctx context.Context, p *segment) error {
	p.next, p.tail, p.damaged = w.end, true, true
	f := Finding{Kind: kindTruncated, Offset: p.pos, Length: w.end - p.pos, TID: p.tid, Text: "the file ends with bytes that do not form a complete transaction"}
	if p.complete {
		f.Kind, f.Text = kindUnfinished, "the transaction was voted but not finished; the next open for writing removes it"
	}
	next, err := searchTail(w.w.r, p.pos, w.end, w.last).proof(ctx, p.status == statusCheckpoint)
	switch {
	case next != nil:
		w.markLost(p, w.end, describeGap(p.pos, w.last, next))
	case err == nil && !w.live:
		w.found(f)
	}
	return err
}

// lengthsAgree reports whether the trailer of p confirms the length in its header. It sets p.length if that
// fits the file. If the metadata does not fit, firstSpan reports its lengths as wrong.
func (w *walker) lengthsAgree(p *segment, length uint64) (bool, error) {
	if length < txnHeaderLen || length > uint64(w.end-p.pos-trailerLen) {
		return false, nil
	}
	p.length = int64(length)
	return w.trailerIs(p.end(), length)
}

// extent determines the end of a transaction whose lengths differ, and reports whether it succeeded.
func (w *walker) extent(ctx context.Context, p *segment) (bool, error) {
	fits := p.length != 0
	wrong := func(text string) {
		p.damaged = true
		w.found(Finding{Kind: kindLength, Offset: p.pos, TID: p.tid, Text: text})
	}
	q, err := w.recordsEnd(ctx, p.txnHeader)
	if err != nil {
		return false, err
	}
	if q > p.records() {
		if fits && q == p.pos+p.length {
			wrong("wrong length in the transaction trailer")
			return true, nil
		}
		same, err := w.trailerIs(q, uint64(q-p.pos))
		if err != nil {
			return false, err
		}
		if same {
			p.length = q - p.pos
			wrong("wrong length in the transaction header")
			return true, nil
		}
	}
	if fits && p.headerLen() <= p.length && p.txnHeader.next() < w.end {
		follows, err := w.completeAt(p.txnHeader.next())
		if follows {
			wrong("wrong length in the transaction trailer")
		}
		return follows, err
	}
	return false, nil
}

// trailerIs reports whether the 8 bytes at off equal length.
func (w *walker) trailerIs(off int64, length uint64) (bool, error) {
	if off+trailerLen > w.end {
		return false, nil
	}
	b, err := w.peek(off, trailerLen)
	return err == nil && binary.BigEndian.Uint64(b) == length, err
}

// recordsEnd follows the transaction's records and returns the end of the last one.
func (w *walker) recordsEnd(ctx context.Context, h txnHeader) (int64, error) {
	for q, n := h.records(), 0; ; n++ {
		if n%1024 == 1023 && ctx.Err() != nil {
			return 0, ctx.Err()
		}
		rec, ok, err := w.recordOf(q, w.end-trailerLen, h.pos)
		if !ok || err != nil {
			return q, err
		}
		q = rec.next()
	}
}

// recordOf reads the record at pos, which must end at or before end. It reports whether this is a
// valid record of the transaction at txn.
func (w *walker) recordOf(pos, end, txn int64) (recordHeader, bool, error) {
	if end-pos < maxRecordHeaderLen-pointerLen+1 {
		return recordHeader{}, false, nil
	}
	b, err := w.peek(pos, int(min(maxRecordHeaderLen, end-pos)))
	if err != nil {
		return recordHeader{}, false, err
	}
	rec, bad := parseRecordHeader(b, pos, end)
	return rec, bad == nil && rec.txn == txn, nil
}

// peek returns n ≤ maxRecordHeaderLen bytes at off, valid until the next call. It never moves the
// window backwards.
func (w *walker) peek(off int64, n int) ([]byte, error) {
	if off >= w.w.off {
		return w.w.at(off, n)
	}
	b := w.small[:n]
	return b, osfile.ReadFull(w.w.r, b, off)
}

// checkHeader checks the status and tid of a transaction whose extent is known.
func (w *walker) checkHeader(ctx context.Context, p *segment) error {
	report := func(kind, text string) {
		p.damaged = true
		w.found(Finding{Kind: kind, Offset: p.pos, Length: p.next - p.pos, TID: p.tid, Text: text})
	}
	switch p.status {
	case storage.StatusNormal, storage.StatusPacked, statusUndone:
	case statusCheckpoint:
		next, err := w.resync(ctx, p.next)
		if err != nil {
			return err
		}
		if next < 0 {
			if shifted, err := w.shiftedAfter(ctx, p.pos); err != nil {
				return err
			} else if shifted == nil {
				return w.markTail(ctx, p)
			}
		}
		report(kindStatus, "unfinished transaction is followed by other transactions")
	default:
		report(kindStatus, fmt.Sprintf("transaction status is %q", byte(p.status)))
	}
	switch {
	case p.tid == 0 || p.tid > storage.MaxTID:
		report(kindTID, "invalid transaction id")
		return nil
	case p.tid > storage.MaxGivenTID:
		report(kindTID, `transaction id is too large to allow later commits; "zeoraid fs recover" assigns a new id in its copy`)
		return nil
	}
	genuine, err := w.recordsAgree(p)
	if err != nil {
		return err
	}
	if genuine {
		if p.tid <= w.last {
			w.found(Finding{Kind: kindTID, Offset: p.pos, Length: p.next - p.pos, TID: p.tid, Warning: true,
				Text: fmt.Sprintf("transaction id is not later than the preceding id %v: a clock was wrong, or the transaction was copied", w.last)})
		}
		p.inOrder, w.last = true, p.tid
		return nil
	}
	if p.tid <= w.last {
		report(kindTID, fmt.Sprintf("transaction id is not later than the preceding id %v", w.last))
		return nil
	}
	outlier, err := w.isOutlier(p.txnHeader)
	if err != nil {
		return err
	}
	if outlier {
		report(kindTID, "transaction id is later than the ids of the following transactions")
		return nil
	}
	p.inOrder, w.last = true, p.tid
	return nil
}

// recordsAgree reports whether the first record of p has the same tid as the header. The tid is
// then genuine, even if it is out of order.
func (w *walker) recordsAgree(p *segment) (bool, error) {
	rec, ok, err := w.recordOf(p.records(), p.end(), p.pos)
	return ok && rec.tid == p.tid, err
}

// lookahead is the number of following transactions that isOutlier considers.
const lookahead = 8

// isOutlier reports whether more of the following tids lie between the last tid and h's than after
// h's. For a transaction without records, only the next tid counts, so that Check judges a copy as
// Recover did; see salvager.dropOutOfOrder.
func (w *walker) isOutlier(h txnHeader) (bool, error) {
	between, after, most := 0, 0, lookahead
	if h.records() == h.end() {
		most = 1
	}
	for pos, i := h.next(), 0; i < most && w.end-pos >= minTxnLen; i++ {
		var b [txnHeaderLen]byte
		if err := readBuffered(&w.w, b[:], pos); err != nil {
			return false, err
		}
		next, bad := parseTxnHeader(b[:], pos, w.end)
		if bad != nil {
			break
		}
		if next.tid <= h.tid {
			if next.tid > w.last {
				between++
			}
		} else if after++; i == 0 {
			return false, nil // the usual case
		}
		pos = next.next()
	}
	return between > after, nil
}

// resync returns the position of the first complete transaction at or after from, or -1 if there is
// none. Unfinished transactions do not count, because several may be in flight in a live file.
func (w *walker) resync(ctx context.Context, from int64) (int64, error) {
	const step = windowSize - txnHeaderLen
	look := window{r: w.w.r, end: w.end}
	for ; w.end-from >= minTxnLen; from += step {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		b, err := look.at(from, int(min(windowSize, w.end-from)))
		if err != nil {
			return 0, err
		}
		for i := 0; i+txnHeaderLen <= len(b) && i < step; i++ {
			if !mayBeTxnHeader(b[i:]) || isUndecided(b[i:]) {
				continue
			}
			h, bad := parseTxnHeader(b[i:], from+int64(i), w.end)
			if bad != nil {
				continue
			}
			whole, err := w.isComplete(h, &look)
			if whole || err != nil {
				return h.pos, err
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
func (w *walker) isComplete(h txnHeader, look *window) (bool, error) {
	var buf [maxRecordHeaderLen]byte
	for last, i := w.last, 0; i < maxEmptyTxns; i++ {
		if err := readBuffered(look, buf[:trailerLen], h.end()); err != nil {
			return false, err
		}
		if binary.BigEndian.Uint64(buf[:]) != uint64(h.length) {
			return false, nil
		}
		if h.records() < h.end() {
			part := buf[:min(maxRecordHeaderLen, h.end()-h.records())]
			if err := readBuffered(look, part, h.records()); err != nil {
				return false, err
			}
			rec, bad := parseRecordHeader(part, h.records(), h.end())
			return bad == nil && rec.txn == h.pos && rec.tid == h.tid, nil
		}
		if h.tid <= last {
			return false, nil
		}
		if h.next() == w.end {
			return true, nil
		}
		if w.end-h.next() < minTxnLen {
			return false, nil
		}
		if err := readBuffered(look, buf[:txnHeaderLen], h.next()); err != nil {
			return false, err
		}
		next, bad := parseTxnHeader(buf[:], h.next(), w.end)
		if bad != nil {
			return false, nil
		}
		last, h = h.tid, next
	}
	return false, nil
}

// completeAt reports whether a complete transaction begins at pos.
func (w *walker) completeAt(pos int64) (bool, error) {
	if w.end-pos < minTxnLen {
		return false, nil
	}
	var buf [txnHeaderLen]byte
	if err := osfile.ReadFull(w.w.r, buf[:], pos); err != nil {
		return false, err
	}
	h, bad := parseTxnHeader(buf[:], pos, w.end)
	if bad != nil {
		return false, nil
	}
	return w.isComplete(h, &window{r: w.w.r, end: w.end})
}

// readBuffered fills b from offset off, using the window's buffer if possible, without moving the
// window.
func readBuffered(look *window, b []byte, off int64) error {
	if off >= look.off && off+int64(len(b)) <= look.off+int64(look.n) {
		copy(b, look.buf[off-look.off:])
		return nil
	}
	return osfile.ReadFull(look.r, b, off)
}

// nextRecord returns the position of the first valid record of p at or after from, or -1 if there
// is none. It searches for the transaction's position, which every record holds.
func (w *walker) nextRecord(ctx context.Context, from int64, p *segment) (int64, error) {
	var want [8]byte
	binary.BigEndian.PutUint64(want[:], uint64(p.pos))
	look := window{r: w.w.r, end: p.end()}
	for p.end()-from > recordHeaderLen {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		n := int(min(windowSize, p.end()-from))
		b, err := look.at(from, n)
		if err != nil {
			return 0, err
		}
		for i := recordTxnOffset; ; i++ {
			hit := bytes.Index(b[i:], want[:])
			if hit < 0 {
				break
			}
			i += hit
			pos := from + int64(i-recordTxnOffset)
			var head [maxRecordHeaderLen]byte
			part := head[:min(maxRecordHeaderLen, p.end()-pos)]
			if err := readBuffered(&look, part, pos); err != nil {
				return 0, err
			}
			if rec, bad := parseRecordHeader(part, pos, p.end()); bad == nil && rec.txn == p.pos {
				return pos, nil
			}
		}
		if n < windowSize {
			break
		}
		from += windowSize - recordTxnOffset - int64(len(want)) + 1
	}
	return -1, nil
}

// strayRecords yields the records in the damaged region from pos to end, until yield returns false.
// A record counts only if its transaction pointer refers to an earlier position in the region.
func (w *walker) strayRecords(ctx context.Context, pos, end int64, yield func(recordHeader) (bool, error)) error {
	look := window{r: w.w.r, end: w.end}
	start := pos
	for n := 0; end-pos > recordHeaderLen; n++ {
		if n%windowSize == 0 && ctx.Err() != nil {
			return ctx.Err()
		}
		b, err := look.at(pos, int(min(maxRecordHeaderLen, end-pos)))
		if err != nil {
			return err
		}
		txn := binary.BigEndian.Uint64(b[24:])
		if txn < uint64(start) || txn >= uint64(pos) {
			pos++
			continue
		}
		rec, bad := parseRecordHeader(b, pos, end)
		if bad != nil || rec.tid == 0 || rec.tid > storage.MaxTID || w.hasBadHeader(pos) {
			pos++
			continue
		}
		if more, err := yield(rec); !more || err != nil {
			return err
		}
		pos = rec.next()
	}
	return nil
}

// recordSpan is a part of a transaction: a record or invalid bytes.
type recordSpan struct {
	recordHeader
	next    int64 // start of the next span
	garbage bool  // whether the bytes are not a record
	badPrev bool  // whether prev was invalid and is set to 0
	badBack bool  // whether back was invalid and is set to 0
}

// firstSpan returns the position of the first record of p.
func (w *walker) firstSpan(ctx context.Context, p *segment) (int64, error) {
	if p.records() <= p.end() {
		ok, err := w.plausible(p.records(), p)
		if ok || err != nil || !p.badMeta && w.hasBadHeader(p.records()) {
			return p.records(), err
		}
	}
	// The metadata lengths in the header may be wrong.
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

// plausible reports whether a record of p begins at pos, or p ends there.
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
	// Either field may be damaged.
	return p.tid != 0 && binary.BigEndian.Uint64(b[8:]) == uint64(p.tid) || binary.BigEndian.Uint64(b[24:]) == uint64(p.pos), nil
}

// hasBadHeader reports whether the header of a record at pos was unreadable.
func (w *walker) hasBadHeader(pos int64) bool { return w.sectors.isBad(pos, pos+recordHeaderLen) }

// span reads the span at pos, which is before the end of p.
func (w *walker) span(ctx context.Context, pos int64, p *segment) (recordSpan, error) {
	it := recordSpan{recordHeader: recordHeader{pos: pos}}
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
	case w.sectors.isBad(pos, it.next):
		w.reportSpan(&it, p, kindUnreadable, "a part of the record is in a bad sector")
		it.badBack = it.size == 0
		return it, nil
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

// decodeFields decodes the fields that do not affect the record's extent.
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

// recordExtent determines the end of a record whose header claims size and is followed by the 8
// bytes in back.
func (w *walker) recordExtent(ctx context.Context, it *recordSpan, p *segment, size, back uint64) error {
	left := p.end() - it.data()
	fits := size <= uint64(left) && (size > 0 || left >= pointerLen)
	if fits {
		it.size = int64(size)
		it.next = it.recordHeader.next()
		if ok, err := w.plausible(it.next, p); ok || err != nil || w.hasBadHeader(it.next) {
			return err
		}
	}
	next, err := w.nextOrEnd(ctx, it.data()+1, p)
	if err != nil {
		return err
	}
	if fits && next > it.next {
		// Either size is wrong, or the following bytes are not a record.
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
	it.next, it.size = next, next-it.data()
	w.reportSpan(it, p, kindLength, "invalid record data length")
	return nil
}

// endsPickle reports whether first is the more likely end of a record's data. It is, unless only
// second follows the end of a pickle.
func (w *walker) endsPickle(first, second int64) (bool, error) {
	var b [2]byte
	for i, end := range []int64{first, second} {
		if err := osfile.ReadFull(w.w.r, b[i:i+1], end-1); err != nil {
			return false, err
		}
	}
	return b[0] == pickle.Stop || b[1] != pickle.Stop, nil
}

// nextOrEnd is like nextRecord, but returns the end of p if there is no record.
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

// headerAt reads the target of a pointer in a record of oid with the given tid. If the target is
// invalid, the string describes why.
func (w *walker) headerAt(pos int64, oid storage.OID, tid storage.TID) (recordHeader, string, error) {
	var buf [maxRecordHeaderLen]byte
	b := buf[:min(maxRecordHeaderLen, max(0, w.end-pos))]
	if err := osfile.ReadFull(w.w.r, b, pos); err != nil {
		return recordHeader{}, "", err
	}
	rec, bad := parseRecordHeader(b, pos, w.end-trailerLen)
	switch {
	case w.hasBadHeader(pos), bad == nil && rec.size == 0 && w.sectors.isBad(pos, rec.next()):
		return rec, "the target is in a bad sector", nil
	case bad != nil:
		return rec, "the target is not a record: " + bad.reason, nil
	case rec.oid != oid:
		return rec, fmt.Sprintf("the target record belongs to object %v", rec.oid), nil
	}
	var head [txnHeaderLen]byte
	if err := osfile.ReadFull(w.w.r, head[:], rec.txn); err != nil {
		return rec, "", err
	}
	// Either the header or the record may be damaged.
	h, length := decodeTxnHeader(head[:], rec.txn)
	switch {
	case w.sectors.isBad(rec.txn, rec.txn+txnHeaderLen): // it shows nothing
	case rec.tid > tid && h.tid != rec.tid: // otherwise the tids are merely out of order
		return rec, "the target record has a later tid", nil
	case h.tid != rec.tid && uint64(rec.next()-rec.txn) > length:
		return rec, "the target record is not in the transaction that it points to", nil
	}
	return rec, "", nil
}

// dataOf follows back pointers from rec to the record that holds the data, or to a deletion, whose
// size and back pointer are 0. If the chain is broken, the string describes why.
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
