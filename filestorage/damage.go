package filestorage

import (
	"context"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// A transaction is damaged if it fails its checksum, or has the damage mark because it was copied from
// one that did. Iterate yields both kinds with the mark, so no copy can hide the damage (rule V16).

const (
	// maxKnownSources bounds logReader.sources.
	maxKnownSources = 1 << 16
	// maxBuffered is the size up to which examine keeps a transaction in memory for its reader.
	maxBuffered = 4 << 20
	// maxWalked is the size up to which it looks for back pointers. The page cache may not hold more.
	maxWalked = 8 * spillAfter
	// maxReported bounds scanner.damaged. It is more than a mirror lists.
	maxReported = 1000
)

// reportDamage notifies the mirror of a damaged transaction, and logs the first one of an operation.
func (s *Storage) reportDamage(tid storage.TID, first bool) {
	if first {
		s.log.Warn("backend has a damaged transaction", "backend", s.path, "tid", tid, "hint", `run "zeoraid verify -repair"`)
	}
	if s.onDamage != nil {
		s.onDamage(uint64(tid))
	}
}

// damaged is like Window.Damaged, but also consults the block sums.
func (r *logReader) damaged(h datafs.TxnHeader) (bool, error) {
	damaged, err := r.w.Damaged(h)
	if damaged || err != nil {
		return damaged, err
	}
	if unread := h.Next()-h.Pos > maxBuffered; unread && r.src.Checks() && r.src.FirstUncovered(h.Pos, h.End()) > h.Pos {
		if _, hasSum, _ := r.w.Footer(h); !hasSum {
			_, _, _ = r.w.SumOfRecords(h, nil) // checks the blocks; the iteration reports a failure
		}
	}
	return r.src.lost.has(h), nil
}

// examine reports whether the transaction h is damaged, or reuses data from one that is. Malformed
// records are left to the iteration over them, unless the reader salvages.
func (r *logReader) examine(h *datafs.TxnHeader) (damaged bool, bad *datafs.Defect, err error) {
	if size := h.Next() - h.Pos; size <= maxBuffered {
		_, _ = r.w.At(h.Pos, int(size)) // one read serves all passes, which report its failure
	}
	if damaged, err = r.damaged(*h); err != nil || damaged && !r.salvage {
		return damaged, nil, err
	}
	if damaged {
		if err := r.w.CorrectTID(h); err != nil {
			return true, nil, err
		}
		r.salvaged = h.Pos
	}
	if h.Length > maxWalked {
		return damaged, nil, nil
	}
	for pos := h.Records(); pos < h.End() && bad == nil && err == nil; {
		var rec datafs.RecordHeader
		if bad, err = r.w.ReadRecord(&rec, pos, h); bad != nil {
			rec, bad, err = r.record(pos, *h)
		}
		if rec.Back != 0 && bad == nil && err == nil {
			var reuses bool
			reuses, err = r.reusesDamage(rec)
			damaged = damaged || reuses
		}
		pos = rec.Next()
	}
	if r.salvage && h.Pos != r.salvaged && bad == nil && err == nil {
		bad, err = r.w.Trailer(*h) // without a checksum, nothing else may show that the data is lost
	}
	if !r.salvage && (bad != nil || isCorrupt(err)) {
		return damaged, nil, nil
	}
	return damaged, bad, err
}

// reusesDamage reports whether the back pointer of rec leads through a damaged transaction.
func (r *logReader) reusesDamage(rec datafs.RecordHeader) (found bool, err error) {
	for rec.Back != 0 {
		var malformed bool
		if rec, malformed, err = r.target(rec); err != nil {
			return false, err
		}
		damaged, known := r.sources[rec.Txn]
		if !known && !malformed {
			w := datafs.Window{File: r.w.File, End: r.end, Grows: true}
			h, bad, err := w.Header(rec.Txn)
			if damaged = bad != nil; !damaged && err == nil {
				damaged, err = w.Damaged(h)
				damaged = damaged || r.src.lost.has(h)
			}
			if err != nil {
				return false, err
			}
			if r.sources == nil || len(r.sources) >= maxKnownSources {
				r.sources = make(map[int64]bool)
			}
			r.sources[rec.Txn] = damaged
		}
		found = found || damaged || malformed
	}
	deadline.Report(r.ctx)
	return found, r.ctx.Err()
}

// target returns the record that the back pointer of rec leads to. If the reader salvages, and a checksum
// confirms the pointer, that record may be malformed.
func (r *logReader) target(rec datafs.RecordHeader) (_ datafs.RecordHeader, malformed bool, _ error) {
	var buf [datafs.MaxRecordHeaderLen]byte
	to, _, failure := r.recordAt(rec.Back, rec.Pos, rec.OID, buf[:])
	if !r.salvage || !isCorrupt(failure) {
		return to, false, failure
	}
	w := datafs.Window{File: r.w.File, End: r.end, Grows: true}
	h, bad, err := w.Header(rec.Txn)
	if bad != nil || err != nil {
		return to, false, failure
	}
	if _, _, confirmed, _ := w.VerifyChecksum(h); !confirmed {
		return to, false, failure
	}
	to, bad, err = w.RecordAs(datafs.RecordHeader{Pos: rec.Back, OID: rec.OID, Txn: datafs.MagicLen}, rec.Pos)
	if bad != nil || err != nil || to.Size == 0 {
		return to, false, failure
	}
	return to, true, nil
}

// salvageBack is like resolveBack for a chain that ends in a malformed record.
func (r *logReader) salvageBack(out *storage.Record, rec datafs.RecordHeader) (err error) {
	for rec.Back != 0 {
		if rec, _, err = r.target(rec); err != nil {
			return err
		}
	}
	return r.fill(out, rec)
}

// record is like Window.Record. In a salvaged transaction, it ignores the fields that a copy does not need.
func (r *logReader) record(pos int64, h datafs.TxnHeader) (datafs.RecordHeader, *datafs.Defect, error) {
	rec, bad, err := r.w.Record(pos, h)
	if bad == nil || bad.Torn || h.Pos != r.salvaged || h.End()-pos < datafs.RecordHeaderLen {
		return rec, bad, err
	}
	b, err := r.w.At(pos, datafs.RecordHeaderLen)
	if err != nil {
		return rec, nil, err
	}
	if rec.TID != h.TID && binary.BigEndian.Uint64(b[24:]) != uint64(h.Pos) {
		return rec, bad, nil // nothing shows that a record begins here
	}
	return r.w.RecordAs(datafs.RecordHeader{Pos: pos, OID: rec.OID, TID: h.TID, Txn: h.Pos}, h.End())
}

// certifier keeps native.Certifier out of the API of a Storage.
type certifier struct{ s *Storage }

// Certify implements native.Certifier.
func (c certifier) Certify(ctx context.Context, tid storage.TID) error {
	return c.s.declareIntact(ctx, tid)
}

// declareIntact clears the damage mark of transaction tid, and recomputes its checksum. A crash
// leaves the transaction damaged, or without a checksum.
func (s *Storage) declareIntact(ctx context.Context, tid storage.TID) error {
	end, err := s.beginRepair(ctx)
	if err != nil {
		return err
	}
	defer end()
	r, err := s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	h, err := r.wellFormed(tid)
	if err != nil {
		return err
	}
	_, _, _ = r.w.SumOfRecords(h, nil) // checks the blocks; headerAndSum reports a failure
	if damaged, err := r.damaged(h); !damaged {
		return s.readError(nil, err)
	}
	header, sum, err := r.w.HeaderAndSum(h)
	if err != nil {
		return s.ioError("read", err)
	}
	if err := s.rewriteExtension(h, header, sum); err != nil {
		s.queue.Fail("record repair failed", err)
		return s.ioError("repair transaction", err)
	}
	for _, block := range s.f.lost.certify(h) {
		if err := s.f.Accept(block); err != nil {
			return s.ioError("repair transaction", err)
		}
	}
	return nil
}

// wellFormed returns the header of transaction tid after checking its pointers, which a comparison of
// its contents does not cover.
func (r *logReader) wellFormed(tid storage.TID) (datafs.TxnHeader, error) {
	pos, err := r.exact(tid)
	if err != nil {
		return datafs.TxnHeader{}, err
	}
	if pos == 0 {
		return datafs.TxnHeader{}, &storage.NotFoundError{Serial: tid}
	}
	h, bad, err := r.w.Complete(pos)
	if err := r.s.readError(bad, err); err != nil {
		return h, err
	}
	records, err := r.lastRecords(pos)
	var buf [datafs.MaxRecordHeaderLen]byte
	for _, rec := range records {
		if rec.Prev != 0 && err == nil {
			_, _, err = r.recordAt(rec.Prev, rec.Pos, rec.OID, buf[:])
			deadline.Report(r.ctx)
		}
	}
	return h, err
}

// rewriteExtension performs the writes of declareIntact. The checksum is void while the mark changes.
func (s *Storage) rewriteExtension(h datafs.TxnHeader, header []byte, sum uint32) error {
	write := func(from, to int) error {
		if err := s.f.Overwrite(header[from:to], h.Pos+int64(from)); err != nil {
			return err
		}
		return s.f.Sync()
	}
	start, end := len(header)-h.ExtLen, len(header)
	copy(header[start:], checksum.Cleared(uint64(h.TID), header[start:]))
	if _, hasFooter := checksum.Read(header[start:]); !hasFooter {
		return write(start, end)
	}
	if err := s.voidFooter(h); err != nil {
		return err
	}
	if err := write(start, end-checksum.Len); err != nil {
		return err
	}
	packed := h.Status == storage.StatusPacked
	datafs.WriteFooter(header, checksum.Footer{Pos: h.Pos, Length: uint32(h.Length), Packed: packed, Copied: true, DurableEnd: h.Pos}, sum)
	return write(end-checksum.Len, end)
}
