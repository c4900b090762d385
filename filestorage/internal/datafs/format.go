package datafs

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The sizes, offsets and magic of the format. This file only encodes and decodes; it does no I/O.
const (
	MagicLen        = 4
	Magic           = logfile.Magic
	MagicPython2    = logfile.MagicPython2
	TxnHeaderLen    = 23
	RecordHeaderLen = 42
	RecordTxnOffset = 24 // of the transaction's position in a record
	TrailerLen      = 8
	PointerLen      = 8
	MinTxnLen       = TxnHeaderLen + TrailerLen
	firstRecordPos  = MagicLen + TxnHeaderLen
	StatusOffset    = logfile.StatusOffset
)

// IsMagic reports whether b is the beginning of a file from Python 2 or 3.
func IsMagic(b []byte) bool { return string(b) == Magic || string(b) == MagicPython2 }

// MagicFor returns the first bytes of a new file.
func MagicFor(python2 bool) string {
	if python2 {
		return MagicPython2
	}
	return Magic
}

// Statuses that occur only in the file. Package storage defines the others.
const (
	// StatusCheckpoint marks a transaction that has voted but not finished.
	StatusCheckpoint = storage.TxnStatus('c')
	// StatusUndone marks a transaction that an ancient ZODB undid in place. Readers skip it.
	StatusUndone = storage.TxnStatus('u')
)

// Defect describes bytes that violate the format.
type Defect struct {
	Pos    int64
	OID    storage.OID
	TID    storage.TID
	Reason string
	// Torn is true if an interrupted write explains the defect, because bytes are missing or were
	// never written. Otherwise written bytes have changed.
	Torn bool
	// Undecided is true if the transaction is intact but was not finished.
	Undecided bool
}

func (f *Defect) Error() string { return fmt.Sprintf("at offset %d: %s", f.Pos, f.Reason) }

// TxnHeader is the fixed-size part of a transaction, with its position.
type TxnHeader struct {
	Pos                      int64
	TID                      storage.TID
	Length                   int64 // without the trailer
	Status                   storage.TxnStatus
	UserLen, DescLen, ExtLen int
}

// HeaderLen returns the length of the header including the metadata.
func (h *TxnHeader) HeaderLen() int64 {
	return TxnHeaderLen + int64(h.UserLen) + int64(h.DescLen) + int64(h.ExtLen)
}

// Records returns the position of the first record.
func (h *TxnHeader) Records() int64 { return h.Pos + h.HeaderLen() }

// End returns the end of the records, which is the position of the trailer.
func (h *TxnHeader) End() int64 { return h.Pos + h.Length }

// Next returns the position of the next transaction.
func (h *TxnHeader) Next() int64 { return h.Pos + h.Length + TrailerLen }

// DecodeTxnHeader decodes a header without validating it.
func DecodeTxnHeader(b []byte, pos int64) (h TxnHeader, length uint64) {
	return TxnHeader{
		Pos:     pos,
		TID:     storage.TID(binary.BigEndian.Uint64(b)),
		Status:  storage.TxnStatus(b[StatusOffset]),
		UserLen: int(binary.BigEndian.Uint16(b[17:])),
		DescLen: int(binary.BigEndian.Uint16(b[19:])),
		ExtLen:  int(binary.BigEndian.Uint16(b[21:])),
	}, binary.BigEndian.Uint64(b[8:])
}

// ParseTxnHeader decodes and validates the header at pos from b, which has at least TxnHeaderLen
// bytes. The transaction must end at or before fileEnd.
func ParseTxnHeader(b []byte, pos, fileEnd int64) (TxnHeader, *Defect) {
	h, length := DecodeTxnHeader(b, pos)
	switch {
	case length > uint64(fileEnd) || pos+int64(length)+TrailerLen > fileEnd:
		return h, &Defect{Pos: pos, TID: h.TID, Torn: true, Reason: "transaction extends beyond the end of the file"}
	case int64(length) < h.HeaderLen():
		return h, &Defect{Pos: pos, TID: h.TID, Torn: true, Reason: "transaction is shorter than its header"}
	}
	h.Length = int64(length)
	if h.TID == 0 || h.TID > storage.MaxTID {
		return h, &Defect{Pos: pos, TID: h.TID, Reason: "invalid transaction id"}
	}
	switch h.Status {
	case storage.StatusNormal, storage.StatusPacked, StatusUndone, StatusCheckpoint:
		return h, nil
	}
	return h, &Defect{Pos: pos, TID: h.TID, Reason: fmt.Sprintf("transaction status is %q", byte(h.Status))}
}

// AppendTxnHeader appends the header and the metadata of a transaction.
func AppendTxnHeader(b []byte, status storage.TxnStatus, length int64, meta *storage.Meta) []byte {
	b = slices.Grow(b, TxnHeaderLen+len(meta.User)+len(meta.Description)+len(meta.Extension))
	b = binary.BigEndian.AppendUint64(b, uint64(meta.TID))
	b = binary.BigEndian.AppendUint64(b, uint64(length))
	b = append(b, byte(status))
	b = binary.BigEndian.AppendUint16(b, uint16(len(meta.User)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(meta.Description)))
	b = binary.BigEndian.AppendUint16(b, uint16(len(meta.Extension)))
	b = append(b, meta.User...)
	b = append(b, meta.Description...)
	return append(b, meta.Extension...)
}

// RecordHeader is a record without its data, with its position.
type RecordHeader struct {
	Pos  int64
	OID  storage.OID
	TID  storage.TID
	Prev int64 // position of the object's previous record, 0 for none
	Txn  int64 // position of the transaction
	Size int64 // data length; 0 if the record has a back pointer instead
	Back int64 // position of the record with the data, 0 if there is none
}

// RecordLen returns the length of a record with size bytes of data, or with a back pointer if size
// is 0.
func RecordLen(size int64) int64 {
	if size == 0 {
		return MaxRecordHeaderLen
	}
	return RecordHeaderLen + size
}

// Length returns the length of the whole record.
func (h *RecordHeader) Length() int64 { return RecordLen(h.Size) }

// Data returns the position of the data.
func (h *RecordHeader) Data() int64 { return h.Pos + RecordHeaderLen }

// Next returns the end of the record.
func (h *RecordHeader) Next() int64 { return h.Pos + h.Length() }

// MaxRecordHeaderLen is the most that ParseRecordHeader reads.
const MaxRecordHeaderLen = RecordHeaderLen + PointerLen

// ParseRecordHeader decodes and validates the header at pos, including any back pointer, from b.
// The record must end at or before end. Pointers must point backwards, which guarantees that every
// chain ends.
func ParseRecordHeader(b []byte, pos, end int64) (h RecordHeader, bad *Defect) {
	bad = h.Parse(b, pos, end)
	return h, bad
}

// Parse is ParseRecordHeader in place. Copying a header costs as much as decoding it.
func (h *RecordHeader) Parse(b []byte, pos, end int64) *Defect {
	*h = RecordHeader{Pos: pos}
	if len(b) < RecordHeaderLen || pos+RecordHeaderLen+1 > end {
		return &Defect{Pos: pos, Reason: "record header extends beyond its transaction"}
	}
	h.OID, h.TID = storage.OID(binary.BigEndian.Uint64(b)), storage.TID(binary.BigEndian.Uint64(b[8:]))
	prev, txn := binary.BigEndian.Uint64(b[16:]), binary.BigEndian.Uint64(b[24:])
	version, size := binary.BigEndian.Uint16(b[32:]), binary.BigEndian.Uint64(b[34:])
	bad := func(reason string) *Defect {
		return &Defect{Pos: pos, OID: h.OID, TID: h.TID, Reason: reason}
	}
	switch {
	case version != 0:
		return bad("record belongs to a version; ZODB 3.9 removed support for versions")
	case !PointsBack(prev, pos):
		return bad("previous-record pointer does not point to an earlier record")
	case txn < MagicLen || txn > uint64(pos)-TxnHeaderLen:
		return bad("record does not point to its transaction")
	case size > uint64(end-pos-RecordHeaderLen):
		return bad("record extends beyond its transaction")
	}
	h.Prev, h.Txn, h.Size = int64(prev), int64(txn), int64(size)
	if size != 0 {
		return nil
	}
	if len(b) < MaxRecordHeaderLen || pos+MaxRecordHeaderLen > end {
		return bad("record extends beyond its transaction")
	}
	back := binary.BigEndian.Uint64(b[RecordHeaderLen:])
	if !PointsBack(back, pos) {
		return bad("back pointer does not point to an earlier record")
	}
	h.Back = int64(back)
	return nil
}

// PointsBack reports whether p is 0 or a possible position of a record before pos.
func PointsBack(p uint64, pos int64) bool {
	return p == 0 || p >= firstRecordPos && p < uint64(pos) && p+RecordHeaderLen < uint64(pos)
}

// AppendRecordHeader appends h, including the back pointer if the record has no data.
func AppendRecordHeader(b []byte, h *RecordHeader) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(h.OID))
	b = binary.BigEndian.AppendUint64(b, uint64(h.TID))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Prev))
	b = binary.BigEndian.AppendUint64(b, uint64(h.Txn))
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint64(b, uint64(h.Size))
	if h.Size == 0 {
		b = binary.BigEndian.AppendUint64(b, uint64(h.Back))
	}
	return b
}

// AppendLength appends the trailer of a transaction.
func AppendLength(b []byte, length int64) []byte {
	return binary.BigEndian.AppendUint64(b, uint64(length))
}

// MayBeTxnHeader is a cheap test of whether a transaction header can begin at b[0].
func MayBeTxnHeader(b []byte) bool {
	switch storage.TxnStatus(b[StatusOffset]) {
	case storage.StatusNormal, storage.StatusPacked, StatusUndone, StatusCheckpoint:
		return b[8] == 0 && b[9] == 0 // lengths have at most 48 bits
	}
	return false
}

// IsUndecided reports whether the transaction header at b[0] has status 'c'.
func IsUndecided(b []byte) bool { return storage.TxnStatus(b[StatusOffset]) == StatusCheckpoint }

// MaxInspectedData is the longest record data that is inspected. It is the limit of pickleref.
const MaxInspectedData = 1 << 30

// MaxBlobRecord exceeds the length of any blob's record, which holds a class and no state.
const MaxBlobRecord = 1 << 10
