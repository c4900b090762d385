package filestorage

import (
	"context"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// What a power failure leaves of the last transactions (rule G7).
//
// All that the last sync did not cover may be torn, also transactions whose status says that
// they are finished (rule G1 of group.go); nobody was told that they are. What an earlier sync covered
// is never torn: if it is not as it was written it is damaged, and to be mended, not to
// be cut off. Three things tell where that begins, and Open needs to read no more than the last
// transactions for it:
//
//   - the index file, which never covers more than what is durable;
//   - a seal says up to where the file was durable when its transaction was written. A disk writes
//     a seal atomically, so this holds even if the rest of that transaction is torn;
//   - a finished transaction without a seal, or with the status of a packed one, was synced
//     before it was finished, with all that lies before it.
//
// What has changed on the disk in the last round of a file that was not closed looks torn, and is
// cut off, too, with what follows it. What is cut off is kept beside the file, and other copies
// have it. rewritten.go handles wrong checksums that no crash has caused.

// mayBeTorn tells whether what is wrong at pos may be what a crash left of a transaction whose
// status is written already. If something later proves that it was durable the caller finds that.
func (sc *scanner) mayBeTorn(pos int64) (bool, error) {
	if pos <= magicLen {
		return false, nil
	}
	w := window{r: sc.w.r, end: pos, back: true}
	h, bad, err := w.before(pos)
	if err != nil || bad != nil {
		return false, err
	}
	_, hasSum, err := w.footer(h)
	return hasSum, err
}

// provesDurable tells whether the whole transaction h, which follows what is wrong at pos, shows that this was durable.
func (sc *scanner) provesDurable(h txnHeader, pos int64) (bool, error) {
	w := window{r: sc.w.r, end: sc.w.end, buf: make([]byte, maxRecordHeaderLen)}
	found, hasSum, err := w.footer(h)
	if err != nil {
		return false, err
	}
	if h.status == storage.StatusPacked {
		return true, nil
	}
	return hasSum && found.Solid > pos || !hasSum && h.status != statusCheckpoint, nil
}

// findTorn looks at the transactions from the end of the file back to what is known to be durable, which is
// everything up to from at least. It returns up to where that is, and the first one whose
// bytes are not as they were written, nil if there is none.
func (s *Storage) findTorn(ctx context.Context, from, end int64) (durableEnd int64, torn *defect, err error) {
	w := window{r: s.f.file, end: end, back: true}
	data := window{r: s.f.file, end: end}
	for pos := end; pos > from; {
		storage.StillOpening(ctx)
		if err := ctx.Err(); err != nil {
			return 0, nil, err
		}
		h, bad, err := w.before(pos)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		if bad != nil {
			return pos, torn, nil
		}
		found, hasSum, err := w.footer(h)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		if !hasSum || h.status == storage.StatusPacked {
			return pos, torn, nil
		}
		right, err := data.checksumMatches(h, found)
		if err != nil {
			return 0, nil, s.ioError("read", err)
		}
		from = max(from, min(found.Solid, h.pos))
		if !right && !s.isBeingRepaired(h) {
			torn = &defect{pos: h.pos, tid: h.tid, torn: true, reason: "transaction was only partially written"}
		}
		pos = h.pos
	}
	return from, torn, nil
}

// durableBefore returns up to where the log is durable according to the seal of the incomplete
// transaction at s.end, in a file of size bytes; 0 if that has no readable seal.
func (s *Storage) durableBefore(size int64) (int64, error) {
	if size-s.end < txnHeaderLen {
		return 0, nil
	}
	w := window{r: s.f.file, end: size}
	b, err := w.at(s.end, txnHeaderLen)
	if err != nil {
		return 0, s.ioError("read", err)
	}
	h, length := decodeTxnHeader(b, s.end)
	h.length = int64(length)
	found, hasSum, err := w.footer(h)
	if !hasSum || err != nil {
		return 0, s.readError(nil, err)
	}
	return min(found.Solid, s.end), nil
}

// checkInFlight returns an error if the bytes from s.end to size, which tear makes unusable, are
// more than a crash can have left (rule G7).
func (s *Storage) checkInFlight(sc *scanner, torn *defect, size int64) error {
	w := window{r: s.f.file, end: size}
	h, bad, err := w.header(s.end)
	if err != nil {
		return s.ioError("read", err)
	}
	if h.status == statusCheckpoint {
		return nil // never acknowledged; a copy of a live file may have it although its index is newer
	}
	grouped, err := sc.mayBeTorn(s.end)
	if err != nil {
		return s.ioError("read", err)
	}
	var why string
	if bad == nil && !grouped && h.next() < size {
		// Without group commit a transaction is durable before the next one is written.
		why = "it was finished before the bytes that follow it were written"
	} else if end := s.indexedEnd(size); end > s.end {
		why = fmt.Sprintf("%s shows that the file was durable up to offset %d", s.path+indexSuffix, end)
	} else {
		return nil
	}
	refused := *torn
	refused.reason += ", which a crash does not explain: " + why + `; the file was not changed; run "zeoraid fs recover" to copy the readable data`
	return s.corrupt(&refused)
}

// indexedEnd returns where the index file ends if Open has rejected it although it belongs to this
// file of size bytes: it agrees with the log up to s.end. Otherwise it returns 0. The index that lies
// beside a restored backup reaches beyond the file or disagrees with it.
func (s *Storage) indexedEnd(size int64) int64 {
	if info, err := os.Stat(s.path + indexSuffix); s.savedEnd != 0 || err != nil || !info.Mode().IsRegular() {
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

// isBeingRepaired tells whether a crash interrupted the mending of a record of h, see mend.go.
func (s *Storage) isBeingRepaired(h txnHeader) bool {
	note, err := s.readJournal()
	return err == nil && note.offset > h.pos && note.offset < h.next()
}

// rewriteRange writes what lies between two offsets once more. If the sync of a Finish failed, the
// system may show what never reaches the disk, and no commit must build on that.
func (s *Storage) rewriteRange(from, to int64) error {
	buf := make([]byte, min(to-from, 1<<20))
	for from < to {
		b := buf[:min(to-from, int64(len(buf)))]
		if err := osfile.ReadFull(s.f.file, b, from); err != nil {
			return s.ioError("open", err)
		}
		if _, err := s.f.WriteAt(b, from); err != nil {
			return s.ioError("open", err)
		}
		from += int64(len(b))
	}
	return nil
}
