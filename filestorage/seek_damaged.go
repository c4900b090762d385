package filestorage

import (
	"encoding/binary"
	"io"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// These searches need no index and no known boundary, so they find transactions between damaged blocks.

// txnBefore returns the position of the last transaction that has a record header before pos, or else of the
// first one. Records hold the position of their transaction, so data that merely resembles one does not count.
func txnBefore(r io.ReaderAt, pos, fileEnd int64) (int64, error) {
	w := window{r: r, end: pos, back: true, grows: true}
	for at := pos - recordHeaderLen; at >= firstRecordPos; at-- {
		raw, err := w.at(at, recordHeaderLen)
		if err != nil && w.grows { // the damage may precede what is needed
			w.grows, w.buf = false, make([]byte, sectorSize)
			raw, err = w.at(at, recordHeaderLen)
		}
		if err != nil {
			return magicLen, err
		}
		tid, txn := storage.TID(binary.BigEndian.Uint64(raw[8:])), int64(binary.BigEndian.Uint64(raw[24:]))
		plausible := txn >= magicLen && txn <= at-txnHeaderLen && tid != 0 && allZero(raw[32:36])
		if !plausible {
			continue
		}
		var header [txnHeaderLen]byte
		if err := osfile.ReadFull(r, header[:], txn); err != nil && !isCorrupt(err) {
			return magicLen, err
		}
		if h, bad := parseTxnHeader(header[:], txn, fileEnd); bad == nil && h.tid == tid && at < h.end() {
			return txn, nil
		}
	}
	return magicLen, nil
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
			if bad != nil || err != nil || h.tid >= from {
				return bad, err
			}
			found = h.next()
		}
		return nil, nil
	})
	return found, err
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
