package filestorage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Torn writes after a power failure (rule G7).
//
// Everything that the last fsync did not cover may be torn, even transactions with a finished
// status (rule G1), none of which were acknowledged. Data that an earlier fsync covered is never
// torn. If it has changed, it is damaged and must be repaired, not truncated. Open finds the
// boundary from the last transactions alone, with three kinds of evidence:
//
//   - The index file covers only durable data.
//   - A checksum footer records how far the file was durable when its transaction was written. The
//     disk writes a footer atomically, so this holds even if the rest of the transaction is torn.
//   - A finished transaction that has no checksum, or is packed, was synced with all its predecessors
//     before its status was written.
//
// If the file was not closed, corruption in the last round is indistinguishable from a torn write,
// and is truncated with everything after it. The truncated bytes are backed up, and other replicas
// have them. classifyMismatches handles checksum mismatches that no crash has caused.

// mayBeTorn reports whether the defect at pos can be a torn transaction whose status was already
// written. The caller checks whether later data proves that it was durable.
func (sc *scanner) mayBeTorn(pos int64) (bool, error) {
	if pos <= datafs.MagicLen {
		return false, nil
	}
	w := datafs.Window{File: sc.w.File, End: pos, Backward: true}
	h, bad, err := w.Before(pos)
	if err != nil || bad != nil {
		return false, err
	}
	_, hasSum, err := w.Footer(h)
	return hasSum, err
}

// findTorn verifies transactions backwards from end until it reaches data that is known to be
// durable, which includes everything before from. It returns that boundary and the first
// transaction with a checksum mismatch, or nil.
func (s *Storage) findTorn(ctx context.Context, from, end int64) (durableEnd int64, torn *datafs.Defect, err error) {
	w := datafs.Window{File: s.f, End: end, Backward: true}
	data := datafs.Window{File: s.f, End: end}
	for pos := end; pos > from; {
		storage.StillOpening(ctx)
		if err := ctx.Err(); err != nil {
			return 0, nil, err
		}
		h, bad, err := w.Before(pos)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		if bad != nil {
			return pos, torn, nil
		}
		found, hasSum, err := w.Footer(h)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		if !hasSum || h.Status == storage.StatusPacked {
			return pos, torn, nil
		}
		matches, err := data.ChecksumMatches(h, found)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		from = max(from, min(found.DurableEnd, h.Pos))
		if !matches && !s.isBeingRepaired(h) {
			torn = &datafs.Defect{Pos: h.Pos, TID: h.TID, Torn: true, Reason: "transaction was only partially written"}
		}
		pos = h.Pos
	}
	return from, torn, nil
}

// durableBefore returns how far the log is durable according to the footer of the incomplete
// transaction at s.end, in a file of size bytes. It returns 0 if there is no readable footer.
func (s *Storage) durableBefore(size int64) (int64, error) {
	if size-s.end < datafs.TxnHeaderLen {
		return 0, nil
	}
	w := datafs.Window{File: s.f, End: size}
	b, err := w.At(s.end, datafs.TxnHeaderLen)
	if err != nil {
		return 0, s.ioError("read", err)
	}
	h, length := datafs.DecodeTxnHeader(b, s.end)
	h.Length = int64(length)
	found, hasSum, err := w.Footer(h)
	if !hasSum || err != nil {
		return 0, s.readError(nil, err)
	}
	return min(found.DurableEnd, s.end), nil
}

// checkInFlight returns an error if a crash cannot explain the defective bytes from s.end to size
// (rule G7).
func (s *Storage) checkInFlight(sc *scanner, torn *datafs.Defect, size int64) error {
	w := datafs.Window{File: s.f, End: size}
	h, bad, err := w.Header(s.end)
	if err != nil {
		return s.ioError("read", err)
	}
	if h.Status == datafs.StatusCheckpoint {
		return nil // never acknowledged; a copy of a live file may have it despite a newer index
	}
	grouped, err := sc.mayBeTorn(s.end)
	if err != nil {
		return s.ioError("read", err)
	}
	var why string
	if bad == nil && !grouped && h.Next() < size {
		// Without group commit a transaction is durable before the next one is written.
		why = "it was finished before the bytes that follow it were written"
	} else if end := s.indexedEnd(size); end > s.end {
		why = fmt.Sprintf("%s shows that the file was durable up to offset %d", s.path+indexsaver.Suffix, end)
	} else {
		return nil
	}
	refused := *torn
	refused.Reason += ", which a crash does not explain: " + why
	return s.refuse(refused)
}

// refuse returns the error for a file that cannot be opened, with the ways on.
func (s *Storage) refuse(bad datafs.Defect) error {
	bad.Reason += "; the file was not changed. If a mirror has an intact backend, move this file away and resync from that backend. " +
		"Otherwise restore a complete backup or, to copy the readable data, run: " + cmdline.Salvage("recover", s.path)
	return s.corrupt(&bad)
}

// indexedEnd returns the position that the index file covers if Open has rejected the index
// although it belongs to this file, that is, it agrees with the log up to s.end. Otherwise it
// returns 0. A stale index next to a restored backup extends beyond size or disagrees with the log.
func (s *Storage) indexedEnd(size int64) int64 {
	if info, err := os.Stat(s.path + indexsaver.Suffix); s.saver.Saved() != 0 || err != nil || !info.Mode().IsRegular() {
		return 0
	}
	x, end, err := readIndexFile(s.path)
	if x == nil || err != nil || end > size {
		return 0
	}
	agreed := false
	x.Sort()
	for e := range x.From(0) {
		if e.Pos >= s.end {
			continue
		}
		if agreed = s.index.Get(e.OID) == e.Pos; !agreed {
			return 0
		}
	}
	if !agreed {
		return 0
	}
	return end
}

// isBeingRepaired reports whether a crash interrupted the repair of a record of h; see repair.go.
func (s *Storage) isBeingRepaired(h datafs.TxnHeader) bool {
	journal, err := s.readJournal()
	return err == nil && journal.offset > h.Pos && journal.offset < h.Next()
}

// Repair describes the torn tail that [Open] truncated from the file or, for a read-only
// storage, ignored.
type Repair struct {
	Offset int64  // truncation point: the end of the last retained transaction
	Bytes  int64  // number of bytes removed
	Kept   string // path of their backup; empty if read-only, or if the disk is full and they were never committed
	Reason string // why the bytes were invalid
	// Undecided is true if the bytes begin with a transaction that was never finished, as during a commit.
	Undecided bool
}

// truncateTorn backs up and truncates the torn tail from s.end to size. A read-only storage only
// records it.
func (s *Storage) truncateTorn(torn *datafs.Defect, size int64, inFlight bool) error {
	r := &Repair{Offset: s.end, Bytes: size - s.end, Reason: torn.Reason, Undecided: inFlight}
	if !s.readOnly {
		var err error
		r.Kept, err = s.backUpBytes(s.end, size)
		// On a full disk, skip the backup of an unacknowledged transaction and postpone its
		// truncation, because the operator needs the storage to free space.
		w := datafs.Window{File: s.f, End: size}
		h, _, _ := w.Header(s.end)
		undecided := h.Status == datafs.StatusCheckpoint
		if err != nil && !(undecided && osfile.IsFull(err)) {
			return s.ioError("back up the torn tail", err)
		}
		if err = s.f.Truncate(s.end); err == nil {
			err = s.f.Sync()
		} else if undecided && osfile.IsFull(err) {
			s.queue.PostponeRollBack()
			err = nil
		}
		if err != nil {
			return s.ioError("truncate the torn tail", err)
		}
	}
	s.repaired = r
	s.log.Warn("data file ends with an unfinished transaction", "backend", s.path, "offset", r.Offset,
		"bytes", r.Bytes, "kept", r.Kept, "reason", r.Reason)
	return nil
}

// backUpBytes durably copies the bytes from off to end to a new file, and returns its path.
func (s *Storage) backUpBytes(off, end int64) (string, error) {
	f, err := createNumbered(s.path, "torn")
	if err != nil {
		return "", err
	}
	_, err = io.Copy(f, io.NewSectionReader(s.f, off, end-off))
	if err := keepOrRemove(f, err); err != nil {
		return "", err
	}
	return f.Name(), nil
}

// keepOrRemove closes a new file and makes it durable. If that fails, or if err reports that writing
// the file has failed, it removes the file and returns the error.
func keepOrRemove(f *os.File, err error) error {
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err == nil {
		err = osfile.SyncParent(f.Name())
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	return nil
}

// A checksum mismatch at the end of a file is not always a torn write. A tool that copies
// transactions keeps their extensions, and with them the checksums, but may reorder the records:
// RelStorage sorts them by oid. Positions and lengths stay the same, so the checksums appear to
// apply but do not match. Before Open truncates a transaction for its checksum alone, it examines
// all transactions that the index does not cover (rule G8):
//
//   - It serves the whole file if reordering is proven and explains every mismatch. The proof is a
//     durable transaction with sorted records and a mismatch, which no crash produces, or an order of
//     the records that matches the checksum.
//   - It truncates if all mismatches can have been in flight and reordering is ruled out for the first.
//   - Otherwise it refuses the file and changes nothing. See [Rechecksum].

const (
	// maxPermuted and maxPermutedBytes bound the transactions for which all record orders are tried.
	maxPermuted      = 7
	maxPermutedBytes = 256 << 10
)

// mismatch describes a transaction with a wrong checksum.
type mismatch struct {
	records int
	sorted  bool // the records are in oid order
	damaged bool // a record is malformed, or a non-durable transaction has a zeroed sector
	encoded bool // a record is encrypted, so that its data cannot be validated
}

// reorderable reports whether a tool that sorts records can have produced the transaction.
func (m mismatch) reorderable() bool { return m.sorted && !m.damaged }

// classifyMismatches examines the log between from and s.end. The log is durable up to durableEnd,
// and torn is the first later transaction with a mismatch. The result reports whether the log is
// intact; if not, it must be truncated at torn. An error means that the file is refused.
func (s *Storage) classifyMismatches(ctx context.Context, from, durableEnd int64, torn *datafs.Defect) (intact bool, err error) {
	w := datafs.Window{File: s.f, End: s.end}
	progress := datafs.OpenProgress{Ctx: ctx}
	var first *datafs.Defect
	wrong, durable := 0, 0
	reordered, explained := false, true
	for pos := from; pos < s.end; {
		if err := progress.At(pos); err != nil {
			return false, err
		}
		h, bad, err := w.Header(pos)
		if err := s.readError(bad, err); err != nil {
			return false, err
		}
		pos = h.Next()
		found, hasSum, matches, err := w.VerifyChecksum(h)
		if err != nil {
			return false, s.ioError("read", err)
		}
		if !hasSum || matches || s.isBeingRepaired(h) {
			continue
		}
		m, err := describeMismatch(&w, h, h.Pos < durableEnd)
		if err != nil {
			return false, s.ioError("read", err)
		}
		wrong++
		if first == nil {
			first = &datafs.Defect{Pos: h.Pos, TID: h.TID}
		}
		switch {
		case h.Pos < torn.Pos:
			durable++
			reordered = reordered || m.records > 1
		case wrong > 1: // its pointers depend on the order of earlier records
		case !m.sorted || m.records < 2:
			return false, nil
		case m.records <= maxPermuted && h.Length <= maxPermutedBytes:
			if reordered, err = w.FitsReordered(h, found.Sum); !reordered || err != nil {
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
	first.Reason = fmt.Sprintf("wrong checksum in %d transaction(s), %d of them durable, which a crash does not explain; the file was not changed. %s",
		wrong, durable, rechecksumHint(s.path))
	return false, s.corrupt(first)
}

// rechecksumHint is the advice for a file with wrong checksums that may be intact.
func rechecksumHint(path string) string {
	return "If a tool such as zodbconvert rewrote the file, stop the server and replace the file with the copy written by: " + cmdline.Salvage("rechecksum", path)
}

// describeMismatch examines the records of the transaction h.
func describeMismatch(w *datafs.Window, h datafs.TxnHeader, durable bool) (mismatch, error) {
	m := mismatch{sorted: true}
	var previous datafs.RecordHeader
	var data []byte
	var zeros [datafs.SectorSize]byte
	if !durable { // a long description or extension can be torn, too
		data = make([]byte, h.HeaderLen())
		if err := w.Read(data, h.Pos); err != nil {
			return m, err
		}
		m.damaged = bytes.Contains(data, zeros[:])
	}
	for pos := h.Records(); pos < h.End(); m.records++ {
		rec, bad, err := w.Record(pos, h)
		if bad != nil || err != nil {
			return mismatch{}, err
		}
		m.sorted = m.sorted && rec.OID >= previous.OID
		previous, pos = rec, rec.Next()
		if rec.Size == 0 || rec.Size > datafs.MaxInspectedData || m.damaged {
			continue
		}
		data = slices.Grow(data[:0], int(rec.Size))[:rec.Size]
		if err := w.Read(data, rec.Data()); err != nil {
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

// endIsShifted reports whether a file of size bytes has shifted transactions where its sums end. The sums
// would otherwise pass that off as damage, confirm the index, and make the rest a torn tail.
func (s *Storage) endIsShifted(ctx context.Context, end, size int64) bool {
	w := datafs.Window{File: s.f, End: size, Backward: true}
	if last, bad, err := w.Before(size); bad == nil && err == nil {
		end = min(end, last.Pos)
	}
	ts := datafs.SearchTail(s.f, end, size, 0)
	ts.TakesAll = true
	t, _ := ts.First(ctx, func(t *datafs.FoundTxn) bool { return t.Records() < t.End() }) // the scan reports a failure
	return t != nil && t.Shifted()
}
