package filestorage

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The file format is that of ZODB/FileStorage/format.py: 4 bytes of magic, followed by
// transactions. All numbers are big-endian, and field sizes are in bytes.
//
//	transaction   tid 8, length 8, status 1, lengths of user, description and extension 2 each,
//	              user, description, extension, records, length again 8 (for reading backwards)
//	record        oid 8, tid 8, position of the object's previous record 8, position of the
//	              transaction 8, zero 2 (formerly a version's length), data length 8, data
//
// A record with data length 0 holds a back pointer instead: the position of the record with the
// data, or 0 if the object was deleted or its creation undone. A transaction's length excludes its
// last 8 bytes. This file only encodes and decodes; it does no I/O.
const (
	magicLen        = 4
	magic           = logfile.Magic
	magicPython2    = logfile.MagicPython2
	txnHeaderLen    = 23
	recordHeaderLen = 42
	recordTxnOffset = 24 // of the transaction's position in a record
	trailerLen      = 8
	pointerLen      = 8
	minTxnLen       = txnHeaderLen + trailerLen
	firstRecordPos  = magicLen + txnHeaderLen
	statusOffset    = logfile.StatusOffset
)

func isMagic(b []byte) bool { return string(b) == magic || string(b) == magicPython2 }

func magicFor(python2 bool) string {
	if python2 {
		return magicPython2
	}
	return magic
}

// Statuses that occur only in the file. Package storage defines the others.
const (
	// statusCheckpoint marks a transaction that has voted but not finished.
	statusCheckpoint = storage.TxnStatus('c')
	// statusUndone marks a transaction that an ancient ZODB undid in place. Readers skip it.
	statusUndone = storage.TxnStatus('u')
)

// defect describes bytes that violate the format.
type defect struct {
	pos    int64
	oid    storage.OID
	tid    storage.TID
	reason string
	// torn is true if an interrupted write explains the defect, because bytes are missing or were
	// never written. Otherwise written bytes have changed.
	torn bool
	// undecided is true if the transaction is intact but was not finished.
	undecided bool
}

func (f *defect) Error() string { return fmt.Sprintf("at offset %d: %s", f.pos, f.reason) }

// txnHeader is the fixed-size part of a transaction, with its position.
type txnHeader struct {
	pos                      int64
	tid                      storage.TID
	length                   int64 // without the trailer
	status                   storage.TxnStatus
	userLen, descLen, extLen int
}

// headerLen returns the length of the header including the metadata.
func (h *txnHeader) headerLen() int64 {
	return txnHeaderLen + int64(h.userLen) + int64(h.descLen) + int64(h.extLen)
}

func (h *txnHeader) records() int64 { return h.pos + h.headerLen() }
func (h *txnHeader) end() int64     { return h.pos + h.length }
func (h *txnHeader) next() int64    { return h.pos + h.length + trailerLen }

// decodeTxnHeader decodes a header without validating it.
func decodeTxnHeader(b []byte, pos int64) (h txnHeader, length uint64) {
	return txnHeader{
		pos:     pos,
		tid:     storage.TID(binary.BigEndian.Uint64(b)),
		status:  storage.TxnStatus(b[statusOffset]),
		userLen: int(binary.BigEndian.Uint16(b[17:])),
		descLen: int(binary.BigEndian.Uint16(b[19:])),
		extLen:  int(binary.BigEndian.Uint16(b[21:])),
	}, binary.BigEndian.Uint64(b[8:])
}

// parseTxnHeader decodes and validates the header at pos from b, which has at least txnHeaderLen
// bytes. The transaction must end at or before fileEnd.
func parseTxnHeader(b []byte, pos, fileEnd int64) (txnHeader, *defect) {
	h, length := decodeTxnHeader(b, pos)
	switch {
	case length > uint64(fileEnd) || pos+int64(length)+trailerLen > fileEnd:
		return h, &defect{pos: pos, tid: h.tid, torn: true, reason: "transaction extends beyond the end of the file"}
	case int64(length) < h.headerLen():
		return h, &defect{pos: pos, tid: h.tid, torn: true, reason: "transaction is shorter than its header"}
	}
	h.length = int64(length)
	if h.tid == 0 || h.tid > storage.MaxTID {
		return h, &defect{pos: pos, tid: h.tid, reason: "invalid transaction id"}
	}
	switch h.status {
	case storage.StatusNormal, storage.StatusPacked, statusUndone, statusCheckpoint:
		return h, nil
	}
	return h, &defect{pos: pos, tid: h.tid, reason: fmt.Sprintf("transaction status is %q", byte(h.status))}
}

// appendTxnHeader appends the header and the metadata of a transaction.
func appendTxnHeader(b []byte, status storage.TxnStatus, length int64, meta *storage.Meta) []byte {
	b = slices.Grow(b, txnHeaderLen+len(meta.User)+len(meta.Description)+len(meta.Extension))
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

// recordHeader is a record without its data, with its position.
type recordHeader struct {
	pos  int64
	oid  storage.OID
	tid  storage.TID
	prev int64 // position of the object's previous record, 0 for none
	txn  int64 // position of the transaction
	size int64 // data length; 0 if the record has a back pointer instead
	back int64 // position of the record with the data, 0 if there is none
}

// recordLen returns the length of a record with size bytes of data, or with a back pointer if size
// is 0.
func recordLen(size int64) int64 {
	if size == 0 {
		return maxRecordHeaderLen
	}
	return recordHeaderLen + size
}

// length returns the length of the whole record.
func (h *recordHeader) length() int64 { return recordLen(h.size) }

func (h *recordHeader) data() int64 { return h.pos + recordHeaderLen }
func (h *recordHeader) next() int64 { return h.pos + h.length() }

// maxRecordHeaderLen is the most that parseRecordHeader reads.
const maxRecordHeaderLen = recordHeaderLen + pointerLen

// parseRecordHeader decodes and validates the header at pos, including any back pointer, from b.
// The record must end at or before end. Pointers must point backwards, which guarantees that every
// chain ends.
func parseRecordHeader(b []byte, pos, end int64) (h recordHeader, bad *defect) {
	bad = h.parse(b, pos, end)
	return h, bad
}

// parse is parseRecordHeader in place. Copying a header costs as much as decoding it.
func (h *recordHeader) parse(b []byte, pos, end int64) *defect {
	*h = recordHeader{pos: pos}
	if len(b) < recordHeaderLen || pos+recordHeaderLen+1 > end {
		return &defect{pos: pos, reason: "record header extends beyond its transaction"}
	}
	h.oid, h.tid = storage.OID(binary.BigEndian.Uint64(b)), storage.TID(binary.BigEndian.Uint64(b[8:]))
	prev, txn := binary.BigEndian.Uint64(b[16:]), binary.BigEndian.Uint64(b[24:])
	version, size := binary.BigEndian.Uint16(b[32:]), binary.BigEndian.Uint64(b[34:])
	bad := func(reason string) *defect {
		return &defect{pos: pos, oid: h.oid, tid: h.tid, reason: reason}
	}
	switch {
	case version != 0:
		return bad("record belongs to a version; ZODB 3.9 removed support for versions")
	case !pointsBack(prev, pos):
		return bad("previous-record pointer does not point to an earlier record")
	case txn < magicLen || txn > uint64(pos)-txnHeaderLen:
		return bad("record does not point to its transaction")
	case size > uint64(end-pos-recordHeaderLen):
		return bad("record extends beyond its transaction")
	}
	h.prev, h.txn, h.size = int64(prev), int64(txn), int64(size)
	if size != 0 {
		return nil
	}
	if len(b) < maxRecordHeaderLen || pos+maxRecordHeaderLen > end {
		return bad("record extends beyond its transaction")
	}
	back := binary.BigEndian.Uint64(b[recordHeaderLen:])
	if !pointsBack(back, pos) {
		return bad("back pointer does not point to an earlier record")
	}
	h.back = int64(back)
	return nil
}

// pointsBack reports whether p is 0 or a possible position of a record before pos.
func pointsBack(p uint64, pos int64) bool {
	return p == 0 || p >= firstRecordPos && p < uint64(pos) && p+recordHeaderLen < uint64(pos)
}

// appendRecordHeader appends h, including the back pointer if the record has no data.
func appendRecordHeader(b []byte, h *recordHeader) []byte {
	b = binary.BigEndian.AppendUint64(b, uint64(h.oid))
	b = binary.BigEndian.AppendUint64(b, uint64(h.tid))
	b = binary.BigEndian.AppendUint64(b, uint64(h.prev))
	b = binary.BigEndian.AppendUint64(b, uint64(h.txn))
	b = binary.BigEndian.AppendUint16(b, 0)
	b = binary.BigEndian.AppendUint64(b, uint64(h.size))
	if h.size == 0 {
		b = binary.BigEndian.AppendUint64(b, uint64(h.back))
	}
	return b
}

// appendLength appends the trailer of a transaction.
func appendLength(b []byte, length int64) []byte {
	return binary.BigEndian.AppendUint64(b, uint64(length))
}
