package filestorage

import (
	"context"
	"encoding/binary"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// These searches need no index and no known boundary, so they find transactions between damaged blocks.

// txnBefore returns the position of the last transaction that has a record header before pos, or else of the
// first one. Records hold the position of their transaction, so data that merely resembles one does not count.
func txnBefore(r io.ReaderAt, pos, fileEnd int64) (int64, error) {
	return txnBeforeWithin(r, pos, pos, fileEnd)
}

// txnBeforeWithin is txnBefore, but returns fileEnd once it has searched limit bytes.
func txnBeforeWithin(r io.ReaderAt, pos, limit, fileEnd int64) (int64, error) {
	w := window{r: r, end: pos, back: true, grows: true}
	for at := pos - recordHeaderLen; at >= firstRecordPos; at-- {
		if pos-at > limit {
			return fileEnd, nil
		}
		raw, err := w.at(at, recordHeaderLen)
		if err != nil && w.grows { // the damage may precede what is needed
			w.grows, w.buf = false, make([]byte, sectorSize)
			raw, err = w.at(at, recordHeaderLen)
		}
		if err != nil {
			return magicLen, err
		}
		if txn, err := txnOfRecord(r, raw, at, fileEnd); txn != 0 || err != nil {
			return max(txn, magicLen), err
		}
	}
	return magicLen, nil
}

// txnAfter is like txnBefore for the first transaction that begins after pos. It returns fileEnd if there is none.
func txnAfter(r io.ReaderAt, pos, fileEnd int64) (int64, error) {
	w := window{r: r, end: fileEnd, grows: true}
	for at := pos + txnHeaderLen; at+recordHeaderLen <= fileEnd; at++ {
		raw, err := w.at(at, recordHeaderLen)
		if err != nil {
			return 0, err
		}
		if txn, err := txnOfRecord(r, raw, at, fileEnd); txn > pos || err != nil {
			return txn, err
		}
	}
	return fileEnd, nil
}

// txnOfRecord returns the position of the transaction to which raw, the bytes at the position at, belongs as a record
// header. It returns 0 if raw is no such header.
func txnOfRecord(r io.ReaderAt, raw []byte, at, fileEnd int64) (int64, error) {
	tid, txn := storage.TID(binary.BigEndian.Uint64(raw[8:])), int64(binary.BigEndian.Uint64(raw[24:]))
	if plausible := txn >= magicLen && txn <= at-txnHeaderLen && tid != 0 && allZero(raw[32:36]); !plausible {
		return 0, nil
	}
	var header [txnHeaderLen]byte
	if err := osfile.ReadFull(r, header[:], txn); err != nil && !isCorrupt(err) {
		return 0, err
	}
	if h, bad := parseTxnHeader(header[:], txn, fileEnd); bad == nil && h.tid == tid && at < h.end() {
		return txn, nil
	}
	return 0, nil
}

// TIDAt implements logfile.Rebuilder.
func (r rebuilder) TIDAt(ctx context.Context, off int64) storage.TID {
	const maxSearched = 1 << 20 // every block of a large record may be damaged
	end, _ := r.src.Committed()
	w := window{r: r.src.Readable(ctx), end: end, grows: true}
	for pos, err := txnBeforeWithin(w.r, off, maxSearched, end); err == nil && pos < end; {
		h, bad, err := w.header(pos)
		if bad != nil || err != nil {
			break
		}
		if pos = h.next(); pos > off {
			return h.tid
		}
	}
	return 0
}

// bisectFile returns the position of the last transaction before end that txnBefore finds with a tid
// less than from, or else of the first one, and the position of the next that it finds, or 0.
func bisectFile(r io.ReaderAt, from storage.TID, end, fileEnd int64) (earlier, later int64, _ error) {
	var raw [txnHeaderLen]byte
	earlier = magicLen
	for low, high := earlier, end; low < high; {
		middle := high - (high-low)/2
		pos, err := txnBefore(r, middle, fileEnd)
		if err == nil && pos > magicLen {
			err = osfile.ReadFull(r, raw[:], pos)
		}
		switch h, _ := parseTxnHeader(raw[:], pos, fileEnd); {
		case err != nil:
			return 0, 0, err
		case pos == magicLen:
			low = middle
		case h.tid < from:
			earlier, low = pos, max(middle, h.end())
		default:
			later, high = pos, pos
		}
	}
	return earlier, later, nil
}

// findAmidDamage is find for the source of another backend's repair, which damage elsewhere must not prevent.
func (r *logReader) findAmidDamage(from storage.TID) (found int64, _ error) {
	err := r.step(func() (*defect, error) {
		w := window{r: r.src.Readable(r.ctx), end: r.end, grows: true}
		earlier, later, err := bisectFile(w.r, from, r.end, r.end)
		if err != nil {
			return nil, err
		}
		if h, _, _ := w.header(later); h.tid == from {
			earlier = later
		}
		for found = earlier; found < r.end; {
			h, bad, err := w.header(found)
			if osfile.IsBadSector(osfile.ReadFull(r.src.Unchecked(r.ctx), make([]byte, txnHeaderLen), found)) {
				bad = &defect{pos: found, reason: "a part of the transaction header is in a bad sector"} // zeros pass for an early tid
			}
			if bad != nil && r.skipsLostHeaders() {
				return nil, nil
			}
			if bad != nil || err != nil || h.tid >= from {
				return bad, err
			}
			found = h.next()
		}
		return nil, nil
	})
	return found, err
}

// skipsLostHeaders reports whether the caller only wants to know where the log continues behind damage.
func (r *logReader) skipsLostHeaders() bool {
	return heal.ModeOf(r.ctx) == heal.Skipping && loadhint.ReadsHeadersOnly(r.ctx)
}

// afterLostHeader returns the position of the first transaction after the malformed one at pos, or the end of the log.
func (r *logReader) afterLostHeader(pos int64) (next int64, _ error) {
	err := r.step(func() (_ *defect, err error) {
		next, err = txnAfter(r.src.Readable(r.ctx), pos, r.end)
		return nil, err
	})
	return next, err
}

// nextRecord returns the position of the first record of h after the malformed one at pos, or the end of h.
func (w *window) nextRecord(pos int64, h txnHeader) (int64, error) {
	for pos++; pos+recordHeaderLen < h.end(); pos++ {
		raw, err := w.at(pos, recordHeaderLen)
		if err != nil || binary.BigEndian.Uint64(raw[8:]) == uint64(h.tid) && binary.BigEndian.Uint64(raw[24:]) == uint64(h.pos) {
			return pos, err
		}
	}
	return h.end(), nil
}
