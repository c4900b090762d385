package filestorage

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// A wrong checksum at the end of a file is not always a torn write. A tool that copies transactions
// keeps their extensions, and so their checksums, but may write the records in another order:
// RelStorage sorts them by oid. Positions and lengths stay, so the checksums look applicable and are
// wrong. Before Open cuts a transaction off for its checksum alone, it examines all transactions that
// the index does not cover (rule G8):
//
//   - It serves the whole file if reordering is shown to have happened and explains every mismatch.
//     It is shown by a durable transaction with sorted records and a wrong checksum, which no crash
//     produces, or by an order of the records that fits the checksum.
//   - It cuts if all mismatches can have been in flight and reordering is ruled out for the first.
//   - Otherwise it refuses the file and changes nothing. See [Rechecksum].

const (
	// maxPermuted and maxPermutedBytes bound the transactions for which all record orders are tried.
	maxPermuted      = 7
	maxPermutedBytes = 256 << 10
	sectorSize       = 512
)

// mismatch describes a transaction with a wrong checksum.
type mismatch struct {
	records int
	sorted  bool // the records are in oid order
	damaged bool // a record is malformed or, unless it is durable, it contains a sector of zeros
	encoded bool // a record is encrypted, so that its data cannot be validated
}

// reorderable reports whether the transaction looks as a tool that sorts records leaves it.
func (m mismatch) reorderable() bool { return m.sorted && !m.damaged }

// classifyMismatches decides about the log from offset from to s.end, which is durable up to solid, and
// in which torn is the first later transaction with a wrong checksum. It reports whether the log is
// intact; if not, it is to be cut at torn. An error refuses the file.
func (s *Storage) classifyMismatches(ctx context.Context, from, durableEnd int64, torn *defect) (intact bool, err error) {
	w := window{r: s.f.file, end: s.end}
	progress := openProgress{ctx: ctx}
	var first *defect
	wrong, durable := 0, 0
	reordered, explained := false, true
	for pos := from; pos < s.end; {
		if err := progress.at(pos); err != nil {
			return false, err
		}
		h, bad, err := w.header(pos)
		if err := s.readError(bad, err); err != nil {
			return false, err
		}
		pos = h.next()
		found, hasSum, right, err := w.verifyChecksum(h)
		if err != nil {
			return false, s.ioError("read", err)
		}
		if !hasSum || right || s.isBeingRepaired(h) {
			continue
		}
		m, err := w.describeMismatch(h, h.pos < durableEnd)
		if err != nil {
			return false, s.ioError("read", err)
		}
		if wrong++; first == nil {
			first = &defect{pos: h.pos, tid: h.tid}
		}
		switch {
		case h.pos < torn.pos:
			durable++
			reordered = reordered || m.records > 1
		case wrong > 1: // its pointers depend on the order of earlier records
		case !m.sorted || m.records < 2:
			return false, nil
		case m.records <= maxPermuted && h.length <= maxPermutedBytes:
			if reordered, err = w.fitsReordered(h, found.Sum); !reordered || err != nil {
				return false, s.readError(nil, err)
			}
			continue
		case m.damaged:
			return false, nil
		}
		explained = explained && m.reorderable() && !m.encoded
	}
	if reordered && explained {
		s.log.Warn("checksums do not match because another tool reordered the records; serving the whole file",
			"backend", s.path, "transactions", wrong, "hint", rechecksumHint(s.path))
		return true, nil
	}
	first.reason = fmt.Sprintf("wrong checksum in %d transaction(s), %d of them durable, which a crash does not explain; the file was not changed. %s",
		wrong, durable, rechecksumHint(s.path))
	return false, s.corrupt(first)
}

// rechecksumHint is the advice for a file with wrong checksums that may be intact.
func rechecksumHint(path string) string {
	return fmt.Sprintf("If a tool such as zodbconvert rewrote the file, stop the server and replace the file with the copy written by: zeoraid fs rechecksum %s %s",
		plaintext.Typed(path), plaintext.Typed(path+".new"))
}

// describeMismatch examines the records of the transaction h.
func (w *window) describeMismatch(h txnHeader, durable bool) (mismatch, error) {
	m := mismatch{sorted: true}
	var previous recordHeader
	var data []byte
	var zeros [sectorSize]byte
	if !durable { // a long description or extension can be torn, too
		data = make([]byte, h.headerLen())
		if err := w.read(data, h.pos); err != nil {
			return m, err
		}
		m.damaged = bytes.Contains(data, zeros[:])
	}
	for pos := h.records(); pos < h.end(); m.records++ {
		rec, bad, err := w.record(pos, h)
		if bad != nil || err != nil {
			return mismatch{}, err
		}
		m.sorted = m.sorted && rec.oid >= previous.oid
		previous, pos = rec, rec.next()
		if rec.size == 0 || rec.size > maxInspectedData || m.damaged {
			continue
		}
		data = slices.Grow(data[:0], int(rec.size))[:rec.size]
		if err := w.read(data, rec.data()); err != nil {
			return m, err
		}
		if pickleref.Encoded(data) {
			m.encoded = true
		} else if rest, err := pickleref.Check(data); err != nil || rest != 0 {
			m.damaged = true
		}
		m.damaged = m.damaged || !durable && bytes.Contains(data, zeros[:])
	}
	return m, nil
}

// fitsReordered reports whether the transaction h has the checksum want with its records in some order.
func (w *window) fitsReordered(h txnHeader, want uint32) (bool, error) {
	b := make([]byte, h.next()-h.pos)
	if err := w.read(b, h.pos); err != nil {
		return false, err
	}
	var records [][]byte
	bad, err := w.eachRecord(h, func(rec recordHeader) {
		records = append(records, b[rec.pos-h.pos:rec.next()-h.pos])
	})
	if bad != nil || err != nil {
		return false, err
	}
	var fits func(sum uint32, rest [][]byte) bool
	fits = func(sum uint32, rest [][]byte) bool {
		if len(rest) == 0 {
			return sumOfHeader(addSum(sum, b[h.length:]), b[:h.headerLen()]) == want
		}
		for i := range rest {
			rest[0], rest[i] = rest[i], rest[0]
			if fits(addSum(sum, rest[0]), rest[1:]) {
				return true
			}
			rest[0], rest[i] = rest[i], rest[0]
		}
		return false
	}
	return fits(0, records), nil
}
