package filestorage

import (
	"context"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A write that never ended leaves a transaction at the end of the file that is
// incomplete, or has status 'c', or has places that were never written. Cutting it
// off, with those of the same round that may follow it, loses nothing that was ever
// acknowledged. Changed bytes are another thing: what was acknowledged may come after them.
// ZODB's read_index cuts the file at the first
// transaction that seems to extend beyond its end, or has status 'c', and so may
// lose all that follows. Here the file is cut only if nothing that follows shows that what is
// wrong was durable before, see torn.go, and what is cut is kept.

// scanner reads transactions and puts their records into an index.
type scanner struct {
	s       *Storage
	index   *oidindex.Index
	last    storage.TID
	order   tidOrder
	w       window
	from    int64            // where it began
	entries []oidindex.Entry // of the transaction being read
	// Before finishing, transactions with status 'c' are finished ones, whose status is
	// to be as; finished lists those that were met.
	finishBefore int64
	finishStatus storage.TxnStatus
	finished     []txnHeader
}

// openProgress is that of Open through the file: who waits for it is to know that it goes on.
type openProgress struct {
	ctx  context.Context // of the one call that it serves
	next int64           // where the next sign is due
}

// progressInterval is how far signs are apart.
const progressInterval = 1 << 20

// at says where Open is. An error means that it is to end.
func (p *openProgress) at(pos int64) error {
	if pos >= p.next {
		storage.StillOpening(p.ctx)
		p.next = pos + progressInterval
	}
	return p.ctx.Err()
}

// scan reads from pos, where a transaction begins, to the end. It returns where the
// last whole transaction ends, and what is torn there, nil if nothing is.
func (sc *scanner) scan(ctx context.Context, pos int64) (int64, *defect, error) {
	progress := openProgress{ctx: ctx}
	for pos < sc.w.end {
		if err := progress.at(pos); err != nil {
			return 0, nil, err
		}
		h, bad, err := sc.transaction(pos)
		if err != nil {
			return 0, nil, sc.s.ioError("read", err)
		}
		if bad == nil {
			pos = h.next()
			continue
		}
		if !bad.torn {
			if bad.torn, err = sc.mayBeTorn(pos); err != nil {
				return 0, nil, sc.s.ioError("read", err)
			}
		}
		if !bad.torn {
			return 0, nil, sc.s.corrupt(bad)
		}
		if h.status == statusCheckpoint && pos >= sc.finishBefore {
			found, err := sc.findFinished(ctx, pos)
			switch {
			case err != nil:
				return 0, nil, err
			case found && sc.s.readOnly:
				return pos, bad, nil // for the writer to finish
			case found:
				continue
			}
		}
		follows, err := sc.durableAfter(ctx, pos, bad.undecided)
		if err != nil {
			return 0, nil, err
		}
		if follows {
			bad.reason += ", and complete transactions follow"
			return 0, nil, sc.s.corrupt(bad)
		}
		return pos, bad, nil
	}
	return pos, nil, nil
}

// transaction reads the one at pos and enters its records, if all of it is right.
func (sc *scanner) transaction(pos int64) (txnHeader, *defect, error) {
	h, bad, err := sc.w.header(pos)
	if bad != nil && (h.status == statusCheckpoint || h.status == 0) {
		// Never finished, or a part of the header was never written: it may lie in two
		// sectors.
		bad.torn = true
	}
	if err != nil || bad != nil && bad.torn {
		return h, bad, err
	}
	// The trailer comes first: if it is missing, what else is wrong was torn too.
	torn, err := sc.w.trailer(h)
	switch {
	case err != nil || torn != nil:
		return h, torn, err
	case bad != nil:
		return h, bad, nil
	case h.status == statusCheckpoint && pos >= sc.finishBefore:
		return h, &defect{pos: pos, tid: h.tid, torn: true, undecided: true, reason: "transaction was not finished"}, nil
	}
	if h.status == statusCheckpoint {
		h.status = sc.finishStatus
		sc.finished = append(sc.finished, h)
	}
	sc.entries = sc.entries[:0]
	for pos := h.records(); pos < h.end(); {
		rec, bad, err := sc.w.record(pos, h)
		if bad != nil || err != nil {
			return h, bad, err
		}
		sc.entries = append(sc.entries, oidindex.Entry{OID: rec.oid, Pos: pos})
		pos = rec.next()
	}
	sc.last = h.tid
	sc.order.add(h.tid)
	if h.status != statusUndone {
		for _, e := range sc.entries {
			sc.index.Set(e.OID, e.Pos)
		}
	}
	return h, nil, nil
}

// findFinished tells whether the transactions with status 'c' from pos on were part of a
// round of statuses that the power failure cut short: whether a finished transaction
// follows them directly, see rules G1 to G3 of groupcommit.go. A round has at most maxBatch
// statuses, so where more transactions follow, a byte of a finished one has changed.
func (sc *scanner) findFinished(ctx context.Context, pos int64) (bool, error) {
	w := window{r: sc.w.r, end: sc.w.end}
	through, last := pos, sc.last
	var as storage.TxnStatus
	progress := openProgress{ctx: ctx}
	for n := 0; pos < w.end; n++ {
		if err := progress.at(pos); err != nil {
			return false, err
		}
		h, bad, err := w.complete(pos)
		if err != nil {
			return false, sc.s.ioError("read", err)
		}
		if bad != nil || h.tid <= last && sc.order.least == 0 {
			break
		}
		if h.status != statusCheckpoint {
			if n >= maxBatch {
				return false, nil
			}
			through, as = h.pos, h.status
		}
		pos, last = h.next(), h.tid
	}
	if as == 0 {
		return false, nil
	}
	sc.finishBefore, sc.finishStatus = through, as
	return true, nil
}

// durableAfter tells whether a whole transaction begins anywhere after pos that shows that what is at
// pos was durable. A record
// holds the position of its transaction, so data that only looks like one, such as
// a FileStorage inside an object, is not taken for it. Behind an undecided transaction, others that are
// undecided show nothing: a file that is copied while it is written may have the first one as it was before
// its status, and the next one as it was later.
func (sc *scanner) durableAfter(ctx context.Context, pos int64, undecided bool) (bool, error) {
	const step = windowSize - txnHeaderLen
	w := window{r: sc.w.r, end: sc.w.end}
	progress := openProgress{ctx: ctx}
	for from := pos + 1; from+minTxnLen <= w.end; from += step {
		if err := progress.at(from); err != nil {
			return false, err
		}
		b, err := w.at(from, int(min(windowSize, w.end-from)))
		if err != nil {
			return false, sc.s.ioError("read", err)
		}
		for i := 0; i+txnHeaderLen <= len(b) && i < step; i++ {
			if !mayBeTxnHeader(b[i:]) || undecided && isUndecided(b[i:]) {
				continue
			}
			h, whole, err := sc.isComplete(b[i:], from+int64(i))
			if whole && err == nil {
				whole, err = sc.provesDurable(h, pos)
			}
			if whole || err != nil {
				return whole, err
			}
		}
	}
	return false, nil
}

// mayBeTxnHeader is a quick look at whether a transaction header can begin at b[0].
func mayBeTxnHeader(b []byte) bool {
	switch storage.TxnStatus(b[statusOffset]) {
	case storage.StatusNormal, storage.StatusPacked, statusUndone, statusCheckpoint:
		return b[8] == 0 && b[9] == 0 // lengths have at most 48 bits
	}
	return false
}

// isUndecided tells whether the transaction whose header begins at b[0] was not finished.
func isUndecided(b []byte) bool { return storage.TxnStatus(b[statusOffset]) == statusCheckpoint }

// isComplete tells whether the transaction with header b at pos is complete, at least
// as far as its lengths and its first record show.
func (sc *scanner) isComplete(b []byte, pos int64) (txnHeader, bool, error) {
	h, bad := parseTxnHeader(b, pos, sc.w.end)
	if bad != nil || h.records() == h.end() {
		return h, false, nil
	}
	var buf [maxRecordHeaderLen]byte
	if err := osfile.ReadFull(sc.w.r, buf[:trailerLen], h.end()); err != nil {
		return h, false, sc.s.ioError("read", err)
	}
	if binary.BigEndian.Uint64(buf[:]) != uint64(h.length) {
		return h, false, nil
	}
	n := min(maxRecordHeaderLen, h.end()-h.records())
	if err := osfile.ReadFull(sc.w.r, buf[:n], h.records()); err != nil {
		return h, false, sc.s.ioError("read", err)
	}
	rec, bad := parseRecordHeader(buf[:n], h.records(), h.end())
	return h, bad == nil && rec.txn == pos && rec.tid == h.tid, nil
}
