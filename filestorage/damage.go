package filestorage

import (
	"context"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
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

// damaged reports whether the transaction h fails its checksum or has the damage mark.
func (w *window) damaged(h txnHeader) (bool, error) {
	if marked, err := w.marked(h); marked || err != nil {
		return marked, err
	}
	_, hasSum, matches, err := w.verifyChecksum(h)
	return hasSum && !matches && err == nil, err
}

// damaged is like window.damaged, but also consults the block sums.
func (r *logReader) damaged(h txnHeader) (bool, error) {
	damaged, err := r.w.damaged(h)
	if damaged || err != nil {
		return damaged, err
	}
	if unread := h.next()-h.pos > maxBuffered; unread && r.src.Checks() && r.src.FirstUncovered(h.pos, h.end()) > h.pos {
		if _, hasSum, _ := r.w.footer(h); !hasSum {
			_, _, _ = r.w.sumOfRecords(h, nil) // checks the blocks; the iteration reports a failure
		}
	}
	return r.src.lost.has(h), nil
}

func (w *window) marked(h txnHeader) (bool, error) {
	if h.extLen == 0 || h.records() > w.end {
		return false, nil
	}
	extension, err := w.at(h.records()-int64(h.extLen), h.extLen)
	return checksum.IsDamaged(uint64(h.tid), extension), err
}

// examine reports whether the transaction h is damaged, or reuses data from one that is. Malformed
// records are left to the iteration over them, unless the reader salvages.
func (r *logReader) examine(h *txnHeader) (damaged bool, bad *defect, err error) {
	if size := h.next() - h.pos; size <= maxBuffered {
		_, _ = r.w.at(h.pos, int(size)) // one read serves all passes, which report its failure
	}
	if damaged, err = r.damaged(*h); err != nil || damaged && !r.salvage {
		return damaged, nil, err
	}
	if damaged {
		if err := r.w.correctTID(h); err != nil {
			return true, nil, err
		}
		r.salvaged = h.pos
	}
	if h.length > maxWalked {
		return damaged, nil, nil
	}
	for pos := h.records(); pos < h.end() && bad == nil && err == nil; {
		var rec recordHeader
		if bad, err = r.w.readRecord(&rec, pos, h); bad != nil {
			rec, bad, err = r.record(pos, *h)
		}
		if rec.back != 0 && bad == nil && err == nil {
			var reuses bool
			reuses, err = r.reusesDamage(rec)
			damaged = damaged || reuses
		}
		pos = rec.next()
	}
	if r.salvage && h.pos != r.salvaged && bad == nil && err == nil {
		bad, err = r.w.trailer(*h) // without a checksum, nothing else may show that the data is lost
	}
	if !r.salvage && (bad != nil || isCorrupt(err)) {
		return damaged, nil, nil
	}
	return damaged, bad, err
}

// reusesDamage reports whether the back pointer of rec leads through a damaged transaction.
func (r *logReader) reusesDamage(rec recordHeader) (found bool, err error) {
	for rec.back != 0 {
		var malformed bool
		if rec, malformed, err = r.target(rec); err != nil {
			return false, err
		}
		damaged, known := r.sources[rec.txn]
		if !known && !malformed {
			w := window{r: r.w.r, end: r.end, grows: true}
			h, bad, err := w.header(rec.txn)
			if damaged = bad != nil; !damaged && err == nil {
				damaged, err = w.damaged(h)
				damaged = damaged || r.src.lost.has(h)
			}
			if err != nil {
				return false, err
			}
			if r.sources == nil || len(r.sources) >= maxKnownSources {
				r.sources = make(map[int64]bool)
			}
			r.sources[rec.txn] = damaged
		}
		found = found || damaged || malformed
	}
	deadline.Report(r.ctx)
	return found, r.ctx.Err()
}

// target returns the record that the back pointer of rec leads to. If the reader salvages, and a checksum
// confirms the pointer, that record may be malformed.
func (r *logReader) target(rec recordHeader) (_ recordHeader, malformed bool, _ error) {
	var buf [maxRecordHeaderLen]byte
	to, _, failure := r.recordAt(rec.back, rec.pos, rec.oid, buf[:])
	if !r.salvage || !isCorrupt(failure) {
		return to, false, failure
	}
	w := window{r: r.w.r, end: r.end, grows: true}
	h, bad, err := w.header(rec.txn)
	if bad != nil || err != nil {
		return to, false, failure
	}
	if _, _, confirmed, _ := w.verifyChecksum(h); !confirmed {
		return to, false, failure
	}
	to, bad, err = w.recordAs(recordHeader{pos: rec.back, oid: rec.oid, txn: magicLen}, rec.pos)
	if bad != nil || err != nil || to.size == 0 {
		return to, false, failure
	}
	return to, true, nil
}

// salvageBack is like resolveBack for a chain that ends in a malformed record.
func (r *logReader) salvageBack(out *storage.Record, rec recordHeader) (err error) {
	for rec.back != 0 {
		if rec, _, err = r.target(rec); err != nil {
			return err
		}
	}
	return r.fill(out, rec)
}

// recordAs completes known, a record that ends at or before end, with its stored length and back pointer.
func (w *window) recordAs(known recordHeader, end int64) (recordHeader, *defect, error) {
	b := make([]byte, min(maxRecordHeaderLen, end-known.pos))
	if err := w.read(b, known.pos); err != nil {
		return known, nil, err
	}
	const sizeOffset = recordHeaderLen - 8
	copy(b, appendRecordHeader(nil, &known)[:sizeOffset])
	rec, bad := parseRecordHeader(b, known.pos, end)
	return rec, bad, nil
}

// record is like window.record. In a salvaged transaction, it ignores the fields that a copy does not need.
func (r *logReader) record(pos int64, h txnHeader) (recordHeader, *defect, error) {
	rec, bad, err := r.w.record(pos, h)
	if bad == nil || bad.torn || h.pos != r.salvaged || h.end()-pos < recordHeaderLen {
		return rec, bad, err
	}
	b, err := r.w.at(pos, recordHeaderLen)
	if err != nil {
		return rec, nil, err
	}
	if rec.tid != h.tid && binary.BigEndian.Uint64(b[24:]) != uint64(h.pos) {
		return rec, bad, nil // nothing shows that a record begins here
	}
	return r.w.recordAs(recordHeader{pos: pos, oid: rec.oid, tid: h.tid, txn: h.pos}, h.end())
}

// correctTID gives h the tid of its first record, if the checksum then matches.
func (w *window) correctTID(h *txnHeader) error {
	rec, _, err := w.record(h.records(), *h)
	if err != nil || rec.tid == h.tid {
		return err
	}
	header, sum, err := w.headerAndSum(*h)
	if err != nil {
		return err
	}
	binary.BigEndian.PutUint64(header, uint64(rec.tid))
	if found, ok := checksum.Read(header); ok && found.Sum == sumOfHeader(sum, header) {
		h.tid = rec.tid
	}
	return nil
}

// headerAndSum returns a copy of the header of h with its metadata, and the checksum of all that follows.
func (w *window) headerAndSum(h txnHeader) (header []byte, sum uint32, err error) {
	header = make([]byte, h.headerLen())
	if err = w.read(header, h.pos); err == nil {
		sum, _, err = w.sumOfRecords(h, nil)
	}
	return header, sum, err
}

// certifier keeps txlink.Certifier out of the API of a Storage.
type certifier struct{ s *Storage }

// Certify implements txlink.Certifier.
func (c certifier) Certify(ctx context.Context, tid uint64) error {
	return c.s.declareIntact(ctx, storage.TID(tid))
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
	_, _, _ = r.w.sumOfRecords(h, nil) // checks the blocks; headerAndSum reports a failure
	if damaged, err := r.damaged(h); !damaged {
		return s.readError(nil, err)
	}
	header, sum, err := r.w.headerAndSum(h)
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
func (r *logReader) wellFormed(tid storage.TID) (txnHeader, error) {
	pos, err := r.exact(tid)
	if err != nil {
		return txnHeader{}, err
	}
	if pos == 0 {
		return txnHeader{}, &storage.NotFoundError{Serial: tid}
	}
	h, bad, err := r.w.complete(pos)
	if err := r.s.readError(bad, err); err != nil {
		return h, err
	}
	records, err := r.lastRecords(pos)
	var buf [maxRecordHeaderLen]byte
	for _, rec := range records {
		if rec.prev != 0 && err == nil {
			_, _, err = r.recordAt(rec.prev, rec.pos, rec.oid, buf[:])
			deadline.Report(r.ctx)
		}
	}
	return h, err
}

// rewriteExtension performs the writes of declareIntact. The checksum is void while the mark changes.
func (s *Storage) rewriteExtension(h txnHeader, header []byte, sum uint32) error {
	write := func(from, to int) error {
		if err := s.f.Overwrite(header[from:to], h.pos+int64(from)); err != nil {
			return err
		}
		return s.f.Sync()
	}
	start, end := len(header)-h.extLen, len(header)
	copy(header[start:], checksum.Cleared(uint64(h.tid), header[start:]))
	if _, hasFooter := checksum.Read(header[start:]); !hasFooter {
		return write(start, end)
	}
	if err := s.voidFooter(h); err != nil {
		return err
	}
	if err := write(start, end-checksum.Len); err != nil {
		return err
	}
	packed := h.status == storage.StatusPacked
	writeFooter(header, checksum.Footer{Pos: h.pos, Length: uint32(h.length), Packed: packed, Copied: true, DurableEnd: h.pos}, sum)
	return write(end-checksum.Len, end)
}
