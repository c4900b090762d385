package datafs

import (
	"encoding/binary"
	"io"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// These searches need no index and no known boundary, so they find transactions between damaged blocks.

// SectorSize is the unit in which a disk loses or tears data.
const SectorSize = 512

// TxnBefore returns the position of the last transaction that has a record header before pos, or else of the
// first one. Records hold the position of their transaction, so data that merely resembles one does not count.
func TxnBefore(r io.ReaderAt, pos, fileEnd int64) (int64, error) {
	return TxnBeforeWithin(r, pos, pos, fileEnd)
}

// TxnBeforeWithin is TxnBefore, but returns fileEnd once it has searched limit bytes.
func TxnBeforeWithin(r io.ReaderAt, pos, limit, fileEnd int64) (int64, error) {
	w := Window{File: r, End: pos, Backward: true, Grows: true}
	for at := pos - RecordHeaderLen; at >= firstRecordPos; at-- {
		if pos-at > limit {
			return fileEnd, nil
		}
		raw, err := w.At(at, RecordHeaderLen)
		if err != nil && w.Grows { // the damage may precede what is needed
			w.Grows, w.Buf = false, make([]byte, SectorSize)
			raw, err = w.At(at, RecordHeaderLen)
		}
		if err != nil {
			return MagicLen, err
		}
		if txn, err := txnOfRecord(r, raw, at, fileEnd); txn != 0 || err != nil {
			return max(txn, MagicLen), err
		}
	}
	return MagicLen, nil
}

// TxnAfter is like TxnBefore for the first transaction that begins after pos. It returns fileEnd if there is none.
func TxnAfter(r io.ReaderAt, pos, fileEnd int64) (int64, error) {
	w := Window{File: r, End: fileEnd, Grows: true}
	for at := pos + TxnHeaderLen; at+RecordHeaderLen <= fileEnd; at++ {
		raw, err := w.At(at, RecordHeaderLen)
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
	if plausible := txn >= MagicLen && txn <= at-TxnHeaderLen && tid != 0 && allZero(raw[32:36]); !plausible {
		return 0, nil
	}
	var header [TxnHeaderLen]byte
	if err := osfile.ReadFull(r, header[:], txn); err != nil && !errtype.Is[*storage.CorruptError](err) {
		return 0, err
	}
	if h, bad := ParseTxnHeader(header[:], txn, fileEnd); bad == nil && h.TID == tid && at < h.End() {
		return txn, nil
	}
	return 0, nil
}

// BisectFile returns the position of the last transaction before end that TxnBefore finds with a tid
// less than from, or else of the first one, and the position of the next that it finds, or 0.
func BisectFile(r io.ReaderAt, from storage.TID, end, fileEnd int64) (earlier, later int64, _ error) {
	var raw [TxnHeaderLen]byte
	earlier = MagicLen
	for low, high := earlier, end; low < high; {
		middle := high - (high-low)/2
		pos, err := TxnBefore(r, middle, fileEnd)
		if err == nil && pos > MagicLen {
			err = osfile.ReadFull(r, raw[:], pos)
		}
		switch h, _ := ParseTxnHeader(raw[:], pos, fileEnd); {
		case err != nil:
			return 0, 0, err
		case pos == MagicLen:
			low = middle
		case h.TID < from:
			earlier, low = pos, max(middle, h.End())
		default:
			later, high = pos, pos
		}
	}
	return earlier, later, nil
}
