package datafs

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
)

// Damaged reports whether the transaction h fails its checksum or has the damage mark.
func (w *Window) Damaged(h TxnHeader) (bool, error) {
	if marked, err := w.Marked(h); marked || err != nil {
		return marked, err
	}
	_, hasSum, matches, err := w.VerifyChecksum(h)
	return hasSum && !matches && err == nil, err
}

// Marked reports whether the transaction h has the damage mark.
func (w *Window) Marked(h TxnHeader) (bool, error) {
	if h.ExtLen == 0 || h.Records() > w.End {
		return false, nil
	}
	extension, err := w.At(h.Records()-int64(h.ExtLen), h.ExtLen)
	return checksum.IsDamaged(uint64(h.TID), extension), err
}

// WasMended reports whether a repair has given h other data than was committed, and so has voided its checksum.
func (w *Window) WasMended(h TxnHeader) bool {
	extension, _ := w.At(h.Records()-int64(h.ExtLen), h.ExtLen)
	footer, ok := checksum.Read(extension)
	return ok && footer.Pos == 0
}

// RecordAs completes known, a record that ends at or before end, with its stored length and back pointer.
func (w *Window) RecordAs(known RecordHeader, end int64) (RecordHeader, *Defect, error) {
	b := make([]byte, min(MaxRecordHeaderLen, end-known.Pos))
	if err := w.Read(b, known.Pos); err != nil {
		return known, nil, err
	}
	const sizeOffset = RecordHeaderLen - 8
	copy(b, AppendRecordHeader(nil, &known)[:sizeOffset])
	rec, bad := ParseRecordHeader(b, known.Pos, end)
	return rec, bad, nil
}

// CorrectTID gives h the tid of its first record, if the checksum then matches.
func (w *Window) CorrectTID(h *TxnHeader) error {
	rec, _, err := w.Record(h.Records(), *h)
	if err != nil || rec.TID == h.TID {
		return err
	}
	header, sum, err := w.HeaderAndSum(*h)
	if err != nil {
		return err
	}
	binary.BigEndian.PutUint64(header, uint64(rec.TID))
	if found, ok := checksum.Read(header); ok && found.Sum == sumOfHeader(sum, header) {
		h.TID = rec.TID
	}
	return nil
}

// NextRecord returns the position of the first record of h after the malformed one at pos, or the end of h.
func (w *Window) NextRecord(pos int64, h TxnHeader) (int64, error) {
	for pos++; pos+RecordHeaderLen < h.End(); pos++ {
		raw, err := w.At(pos, RecordHeaderLen)
		if err != nil || binary.BigEndian.Uint64(raw[8:]) == uint64(h.TID) && binary.BigEndian.Uint64(raw[24:]) == uint64(h.Pos) {
			return pos, err
		}
	}
	return h.End(), nil
}

// FitsReordered reports whether the transaction h has the checksum want with its records in some order.
func (w *Window) FitsReordered(h TxnHeader, want uint32) (bool, error) {
	b := make([]byte, h.Next()-h.Pos)
	if err := w.Read(b, h.Pos); err != nil {
		return false, err
	}
	var records [][]byte
	bad, err := w.EachRecord(h, func(rec RecordHeader) {
		records = append(records, b[rec.Pos-h.Pos:rec.Next()-h.Pos])
	})
	if bad != nil || err != nil {
		return false, err
	}
	var fits func(sum uint32, rest [][]byte) bool
	fits = func(sum uint32, rest [][]byte) bool {
		if len(rest) == 0 {
			return sumOfHeader(AddSum(sum, b[h.Length:]), b[:h.HeaderLen()]) == want
		}
		for i := range rest {
			rest[0], rest[i] = rest[i], rest[0]
			if fits(AddSum(sum, rest[0]), rest[1:]) {
				return true
			}
			rest[0], rest[i] = rest[i], rest[0]
		}
		return false
	}
	return fits(0, records), nil
}
