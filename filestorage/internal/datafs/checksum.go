package datafs

import (
	"hash/crc32"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/storage"
)

// AddSum continues a CRC-32C.
func AddSum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b) // the table is built only once
}

// WriteFooter writes s and the final checksum at the end of header. sum covers the bytes that
// follow the header.
func WriteFooter(header []byte, s checksum.Footer, sum uint32) {
	checksum.Set(header, s)
	s.Sum = sumOfHeader(sum, header)
	checksum.Set(header, s)
}

// sumOfHeader adds a header that ends with a footer to sum. It skips the status, which changes
// later, and the checksum field itself.
func sumOfHeader(sum uint32, header []byte) uint32 {
	sum = AddSum(sum, header[:StatusOffset])
	sum = AddSum(sum, header[StatusOffset+1:len(header)-checksum.SumFromEnd])
	return AddSum(sum, header[len(header)-1:])
}

// Footer returns the checksum footer of the transaction h and reports whether it applies. It does
// not apply after another program has moved or packed the transaction.
func (w *Window) Footer(h TxnHeader) (checksum.Footer, bool, error) {
	if h.ExtLen < checksum.Len || h.Status == StatusUndone || h.Records() > w.End {
		return checksum.Footer{}, false, nil
	}
	b, err := w.At(h.Records()-checksum.Len, checksum.Len)
	if err != nil {
		return checksum.Footer{}, false, err
	}
	found, ok := checksum.Read(b)
	packed := h.Status == storage.StatusPacked || h.Status == StatusCheckpoint && found.Packed
	return found, ok && found.Pos == h.Pos && found.Length == uint32(h.Length) && found.Packed == packed, nil
}

// VerifyChecksum returns the footer of the transaction h, whether it applies, and whether the
// checksum matches.
func (w *Window) VerifyChecksum(h TxnHeader) (found checksum.Footer, hasSum, matches bool, err error) {
	if found, hasSum, err = w.Footer(h); err == nil && hasSum {
		matches, err = w.ChecksumMatches(h, found)
	}
	return found, hasSum, matches, err
}

// ChecksumMatches reports whether the transaction h matches the checksum in its footer.
func (w *Window) ChecksumMatches(h TxnHeader, found checksum.Footer) (bool, error) {
	return w.ChecksumMatchesWith(h, found, nil)
}

// ChecksumMatchesWith is like ChecksumMatches, but substitutes the data of one record.
func (w *Window) ChecksumMatchesWith(h TxnHeader, found checksum.Footer, with *storage.Record) (bool, error) {
	sum, ok, err := w.SumOfRecords(h, with)
	if !ok || err != nil {
		return false, err
	}
	b, err := w.At(h.Pos, int(h.HeaderLen()))
	if err != nil {
		return false, err
	}
	return sumOfHeader(sum, b) == found.Sum, nil
}

// SumOfRecords returns the checksum of all bytes that follow the header of h. If with is not nil,
// its data replaces that of the object's record, and ok is false if there is no such record of that
// length.
func (w *Window) SumOfRecords(h TxnHeader, with *storage.Record) (sum uint32, ok bool, err error) {
	at := int64(-1)
	if with != nil {
		bad, err := w.EachRecord(h, func(rec RecordHeader) {
			if rec.OID == with.OID && rec.Size == int64(len(with.Data)) {
				at = rec.Data()
			}
		})
		if bad != nil || err != nil || at < 0 {
			return 0, false, err
		}
	}
	for pos := h.Records(); pos < h.Next(); {
		b, err := w.At(pos, int(min(h.Next()-pos, WindowSize)))
		if err != nil {
			return 0, false, err
		}
		if with != nil && at < pos+int64(len(b)) && pos < at+int64(len(with.Data)) {
			b = slices.Clone(b)
			copy(b[max(0, at-pos):], with.Data[max(0, pos-at):])
		}
		sum = AddSum(sum, b)
		pos += int64(len(b))
	}
	return sum, true, nil
}

// HeaderAndSum returns a copy of the header of h with its metadata, and the checksum of all that follows.
func (w *Window) HeaderAndSum(h TxnHeader) (header []byte, sum uint32, err error) {
	header = make([]byte, h.HeaderLen())
	if err = w.Read(header, h.Pos); err == nil {
		sum, _, err = w.SumOfRecords(h, nil)
	}
	return header, sum, err
}

// MaxChecksummedData bounds the data of a checksummed transaction, which must be in memory when its header is written.
const MaxChecksummedData = 32 << 20

// MaxChecksummedMeta bounds the metadata of a checksummed transaction, so that its whole header is
// part of the first write.
const MaxChecksummedMeta = 8 << 10
