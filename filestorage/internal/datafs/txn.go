package datafs

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// Header reads the header of the transaction at pos.
func (w *Window) Header(pos int64) (TxnHeader, *Defect, error) {
	if pos+TxnHeaderLen > w.End {
		return TxnHeader{Pos: pos}, &Defect{Pos: pos, Torn: true, Reason: "transaction header is incomplete"}, nil
	}
	b, err := w.At(pos, TxnHeaderLen)
	if err != nil {
		return TxnHeader{}, nil, err
	}
	h, bad := ParseTxnHeader(b, pos, w.End)
	return h, bad, nil
}

// Meta returns a copy of the metadata of the transaction h.
func (w *Window) Meta(h TxnHeader) (storage.Meta, error) {
	b, err := w.At(h.Pos, int(h.HeaderLen()))
	if err != nil {
		return storage.Meta{}, err
	}
	m := storage.Meta{TID: h.TID, Status: h.Status}
	if rest := append([]byte(nil), b[TxnHeaderLen:]...); len(rest) > 0 {
		u, d := h.UserLen, h.UserLen+h.DescLen
		m.User, m.Description, m.Extension = clip(rest[:u]), clip(rest[u:d]), checksum.Strip(clip(rest[d:]))
	}
	return m, nil
}

// clip returns b without spare capacity, or nil if b is empty.
func clip(b []byte) []byte {
	if len(b) == 0 {
		return nil
	}
	return b[:len(b):len(b)]
}

// ReasonTIDMismatch includes advice, because ZODB itself produces such files when it renumbers transactions.
const ReasonTIDMismatch = `record tid differs from its transaction's tid, as in a ZODB copy of a file with out-of-order tids; run "zeoraid fs recover" to write a copy with matching tids`

// Record reads the header of the record at pos in the transaction with header h.
func (w *Window) Record(pos int64, h TxnHeader) (rec RecordHeader, bad *Defect, err error) {
	bad, err = w.ReadRecord(&rec, pos, &h)
	return rec, bad, err
}

// ReadRecord is Record in place, for loops over a whole log.
func (w *Window) ReadRecord(rec *RecordHeader, pos int64, h *TxnHeader) (*Defect, error) {
	b, err := w.At(pos, int(max(0, min(MaxRecordHeaderLen, h.End()-pos))))
	if err != nil {
		return nil, err
	}
	bad := rec.Parse(b, pos, h.End())
	switch {
	case bad != nil:
	case rec.Txn != h.Pos:
		bad = &Defect{Pos: pos, OID: rec.OID, TID: rec.TID, Reason: "record does not point to its transaction"}
	case rec.TID != h.TID:
		bad = &Defect{Pos: pos, OID: rec.OID, TID: rec.TID, Reason: ReasonTIDMismatch}
	}
	if bad != nil && allZero(b) {
		bad.Torn = true // the file was extended, but these bytes were never written
	}
	return bad, nil
}

// Trailer checks the length at the end of the transaction.
func (w *Window) Trailer(h TxnHeader) (*Defect, error) {
	b, err := w.At(h.End(), TrailerLen)
	if err != nil {
		return nil, err
	}
	if binary.BigEndian.Uint64(b) != uint64(h.Length) {
		return &Defect{Pos: h.Pos, TID: h.TID, Torn: true, Reason: "transaction header and trailer lengths differ"}, nil
	}
	return nil, nil
}

// Complete returns the header of the transaction at pos, and a defect unless its trailer and all
// its record headers are valid.
func (w *Window) Complete(pos int64) (TxnHeader, *Defect, error) {
	h, bad, err := w.Header(pos)
	if bad != nil || err != nil {
		return h, bad, err
	}
	if bad, err = w.Trailer(h); bad != nil || err != nil {
		return h, bad, err
	}
	bad, err = w.EachRecord(h, func(RecordHeader) {})
	return h, bad, err
}

// EachRecord calls visit for each record of the transaction h. It stops at the first invalid one.
func (w *Window) EachRecord(h TxnHeader, visit func(RecordHeader)) (*Defect, error) {
	var rec RecordHeader
	for pos := h.Records(); pos < h.End(); {
		bad, err := w.ReadRecord(&rec, pos, &h)
		if bad != nil || err != nil {
			return bad, err
		}
		visit(rec)
		pos = rec.Next()
	}
	return nil, nil
}

// Before returns the header of the transaction that ends at pos, using its trailer.
func (w *Window) Before(pos int64) (TxnHeader, *Defect, error) {
	b, err := w.At(pos-TrailerLen, TrailerLen)
	if err != nil {
		return TxnHeader{}, nil, err
	}
	length := binary.BigEndian.Uint64(b)
	if length > uint64(pos-MagicLen-TrailerLen) {
		return TxnHeader{}, &Defect{Pos: pos - TrailerLen, Reason: "transaction trailer length exceeds the file size"}, nil
	}
	h, bad, err := w.Header(pos - TrailerLen - int64(length))
	if bad == nil && err == nil && uint64(h.Length) != length {
		bad = &Defect{Pos: h.Pos, TID: h.TID, Reason: "transaction header and trailer lengths differ"}
	}
	return h, bad, err
}

func allZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

// PeekObjects appends the scattered objects among the buffered records from pos on, and returns how far it has come. end is
// that of the transaction at pos. The records are not validated, so the result is only a hint.
func (w *Window) PeekObjects(batch []oidindex.Entry, pos, end int64) ([]oidindex.Entry, int64) {
	const nearby = 16 // oids whose entries are adjacent in memory
	var last storage.OID
	for len(batch) < oidindex.WarmBatch && w.Holds(pos, pos+RecordHeaderLen) {
		b := w.Buf[pos-w.off:][:RecordHeaderLen]
		if pos == end {
			h, bad := ParseTxnHeader(b[TrailerLen:], pos+TrailerLen, w.End)
			if bad != nil {
				break
			}
			pos, end = h.Records(), h.End()
			continue
		}
		oid := storage.OID(binary.BigEndian.Uint64(b))
		if oid-last > nearby {
			batch = append(batch, oidindex.Entry{OID: oid, Pos: pos})
		}
		size := binary.BigEndian.Uint32(b[RecordHeaderLen-4:]) // the low half cannot lead backwards
		last, pos = oid, pos+RecordLen(int64(size))
	}
	return batch, pos
}
