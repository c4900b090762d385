package filestorage

import (
	"context"
	"hash/crc32"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// maxChecksummedMeta bounds the metadata of a checksummed transaction, so that its whole header is
// part of the first write.
const maxChecksummedMeta = 8 << 10

// addSum continues a CRC-32C.
func addSum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b) // the table is built only once
}

// addFooter adds a checksum footer to the transaction's extension, if it can have one. A NoSync storage
// guarantees no durability and writes no checksums, so its files match Python's byte for byte.
// A transaction with more than spillAfter bytes of data, or more than maxChecksummedMeta of metadata, gets none.
func (p *pending) addFooter(tail commitqueue.Tail) {
	meta := &p.t.meta
	p.extension = meta.Extension
	at := len(meta.User) + len(meta.Description)
	if !p.t.s.sync || p.t.spill != nil || at+len(meta.Extension) > maxChecksummedMeta {
		return
	}
	copied := p.t.has(func(c change) bool { return c.kind == kindRestore })
	packed := p.status == storage.StatusPacked
	p.footer = checksum.Footer{Pos: p.pos, DurableEnd: tail.DurableEnd, Packed: packed, Copied: copied || packed}
	p.extension = checksum.Extend(meta.Extension, p.pos+txnHeaderLen+int64(at), p.footer)
	p.checksummed = true
	p.singleSync = tail.AllowsSingleSync() && !packed
}

// header returns the header and metadata as they are written. The records must have been laid out.
func (p *pending) header() []byte {
	meta, length := p.t.meta, p.next-trailerLen-p.pos
	meta.Extension = p.extension
	b := appendTxnHeader(nil, statusCheckpoint, length, &meta)
	if !p.checksummed {
		return b
	}
	var scratch [maxRecordHeaderLen]byte
	sum := uint32(0)
	for i := range p.records {
		r := &p.records[i]
		sum = addSum(sum, appendRecordHeader(scratch[:0], &r.recordHeader))
		sum = addSum(sum, r.body.data)
	}
	sum = addSum(sum, appendLength(scratch[:0], length))
	p.footer.Length = uint32(length)
	writeFooter(b, p.footer, sum)
	return b
}

// writeFooter writes s and the final checksum at the end of header. sum covers the bytes that
// follow the header.
func writeFooter(header []byte, s checksum.Footer, sum uint32) {
	checksum.Set(header, s)
	s.Sum = sumOfHeader(sum, header)
	checksum.Set(header, s)
}

// sumOfHeader adds a header that ends with a footer to sum. It skips the status, which changes
// later, and the checksum field itself.
func sumOfHeader(sum uint32, header []byte) uint32 {
	sum = addSum(sum, header[:statusOffset])
	sum = addSum(sum, header[statusOffset+1:len(header)-checksum.SumFromEnd])
	return addSum(sum, header[len(header)-1:])
}

var _ storage.Prover = (*Storage)(nil)

// Prove verifies the checksum of transaction tid. If with is not nil, its data stands in for
// that of the last record of the same object in the transaction. Prove implements
// [storage.Prover].
func (s *Storage) Prove(ctx context.Context, tid storage.TID, with *storage.Record) (storage.Proof, error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return storage.ProofNone, err
	}
	defer r.close()
	pos, err := r.find(tid)
	if err != nil || pos >= r.end {
		return storage.ProofNone, err
	}
	proof := storage.ProofNone
	err = r.step(func() (*defect, error) {
		h, bad, err := r.w.header(pos)
		if bad != nil || err != nil || h.tid != tid {
			return bad, err
		}
		found, hasSum, err := r.w.footer(h)
		if err != nil || !hasSum {
			return nil, err
		}
		matches, err := r.w.checksumMatchesWith(h, found, with)
		switch {
		case err != nil: // a read that fails proves nothing
		case !matches:
			proof = storage.ProofWrong
		case !found.Copied:
			proof = storage.ProofRight
		}
		return nil, err
	})
	if proof == storage.ProofWrong && with == nil && !s.readOnly {
		s.stamper.Renew() // the record cache must not hide the data that an operator is about to accept
	}
	return proof, err
}

// footer returns the checksum footer of the transaction h and reports whether it applies. It does
// not apply after another program has moved or packed the transaction.
func (w *window) footer(h txnHeader) (checksum.Footer, bool, error) {
	if h.extLen < checksum.Len || h.status == statusUndone || h.records() > w.end {
		return checksum.Footer{}, false, nil
	}
	b, err := w.at(h.records()-checksum.Len, checksum.Len)
	if err != nil {
		return checksum.Footer{}, false, err
	}
	found, ok := checksum.Read(b)
	packed := h.status == storage.StatusPacked || h.status == statusCheckpoint && found.Packed
	return found, ok && found.Pos == h.pos && found.Length == uint32(h.length) && found.Packed == packed, nil
}

// verifyChecksum returns the footer of the transaction h, whether it applies, and whether the
// checksum matches.
func (w *window) verifyChecksum(h txnHeader) (found checksum.Footer, hasSum, matches bool, err error) {
	if found, hasSum, err = w.footer(h); err == nil && hasSum {
		matches, err = w.checksumMatches(h, found)
	}
	return found, hasSum, matches, err
}

// checksumMatches reports whether the transaction h matches the checksum in its footer.
func (w *window) checksumMatches(h txnHeader, found checksum.Footer) (bool, error) {
	return w.checksumMatchesWith(h, found, nil)
}

// checksumMatchesWith is like checksumMatches, but substitutes the data of one record.
func (w *window) checksumMatchesWith(h txnHeader, found checksum.Footer, with *storage.Record) (bool, error) {
	sum, ok, err := w.sumOfRecords(h, with)
	if !ok || err != nil {
		return false, err
	}
	b, err := w.at(h.pos, int(h.headerLen()))
	if err != nil {
		return false, err
	}
	return sumOfHeader(sum, b) == found.Sum, nil
}

// sumOfRecords returns the checksum of all bytes that follow the header of h. If with is not nil,
// its data replaces that of the object's record, and ok is false if there is no such record of that
// length.
func (w *window) sumOfRecords(h txnHeader, with *storage.Record) (sum uint32, ok bool, err error) {
	at := int64(-1)
	if with != nil {
		bad, err := w.eachRecord(h, func(rec recordHeader) {
			if rec.oid == with.OID && rec.size == int64(len(with.Data)) {
				at = rec.data()
			}
		})
		if bad != nil || err != nil || at < 0 {
			return 0, false, err
		}
	}
	for pos := h.records(); pos < h.next(); {
		b, err := w.at(pos, int(min(h.next()-pos, windowSize)))
		if err != nil {
			return 0, false, err
		}
		if with != nil && at < pos+int64(len(b)) && pos < at+int64(len(with.Data)) {
			b = slices.Clone(b)
			copy(b[max(0, at-pos):], with.Data[max(0, pos-at):])
		}
		sum = addSum(sum, b)
		pos += int64(len(b))
	}
	return sum, true, nil
}
