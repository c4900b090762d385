package histories_test

// This file knows the format of a Data.fs; see filestorage/internal/datafs.

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
)

const protTxnHeader, protRecordHeader = 23, 42

// protTxn holds the offsets of a transaction, its records and its trailer.
type protTxn struct {
	pos, first, end int
	records         [][2]int // start and end
}

func protTxns(log []byte) (txns []protTxn) {
	be := binary.BigEndian
	for pos := 4; pos < len(log); {
		t := protTxn{pos: pos, first: pos + protTxnHeader, end: pos + int(be.Uint64(log[pos+8:]))}
		for _, at := range []int{17, 19, 21} { // the lengths of the metadata
			t.first += int(be.Uint16(log[pos+at:]))
		}
		for at := t.first; at < t.end; {
			size := int(be.Uint64(log[at+34:]))
			if size == 0 {
				size = 8 // a back pointer
			}
			t.records = append(t.records, [2]int{at, at + protRecordHeader + size})
			at += protRecordHeader + size
		}
		txns, pos = append(txns, t), t.end+8
	}
	return txns
}

// protReverseRecords reverses the records of each transaction, which keeps its position and length. It voids the
// transaction checksums, unless they are to be recomputed.
func protReverseRecords(old []byte, keepFooters bool) []byte {
	log, moved := bytes.Clone(old), map[uint64]uint64{0: 0}
	redirect := func(pointer []byte) { binary.BigEndian.PutUint64(pointer, moved[binary.BigEndian.Uint64(pointer)]) }
	for _, t := range protTxns(old) {
		if _, ok := checksum.Read(log[t.pos:t.first]); ok && !keepFooters {
			clear(log[t.first-checksum.Len+checksum.PosOffset:][:checksum.PosLen])
		}
		at := t.first
		for _, rec := range slices.Backward(t.records) {
			size := copy(log[at:], old[rec[0]:rec[1]])
			moved[uint64(rec[0])] = uint64(at)
			if redirect(log[at+16:]); binary.BigEndian.Uint64(log[at+34:]) == 0 {
				redirect(log[at+protRecordHeader:])
			}
			at += size
		}
	}
	return log
}

// protIsUnused reports whether an offset in a log belongs to a checksum footer that no longer applies. No reader sees it,
// and no other copy can supply it, so in a log with unconfirmed sums, a change there passes for a rewrite.
func protIsUnused(path string, log []byte, at int) bool {
	return filepath.Base(path) == "Data.fs" && slices.ContainsFunc(protTxns(log), func(t protTxn) bool {
		footer, ok := checksum.Read(log[t.pos:t.first])
		return ok && footer.Pos != int64(t.pos) && t.first-checksum.Len <= at && at < t.first
	})
}

// protLocate describes an offset in a log for the trace. It returns "" for other files.
func protLocate(path string, log []byte, at int) string {
	if filepath.Base(path) != "Data.fs" {
		return ""
	}
	for _, t := range protTxns(log) {
		if at < t.pos || at >= t.end+8 {
			continue
		}
		footer, ok := checksum.Read(log[t.pos:t.first])
		place := fmt.Sprintf("byte %d of the header, which has %d", at-t.pos, t.first-t.pos)
		if at >= t.end {
			place = "the trailer"
		}
		for _, rec := range t.records {
			if rec[0] <= at && at < rec[1] {
				place = fmt.Sprintf("byte %d of a record", at-rec[0])
			}
		}
		return fmt.Sprintf(": %s, in the transaction at %d; checksum: %v", place, t.pos, ok && footer.Pos == int64(t.pos))
	}
	return ": the magic"
}
