package filestorage

import (
	"context"
	"encoding/binary"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// An interrupted write leaves a last transaction that is incomplete, has status 'c', or has
// unwritten sectors. Truncating it, along with later transactions of the same round, loses nothing
// that was acknowledged. Corruption is different, because acknowledged transactions may follow it.
// ZODB's read_index truncates at the first transaction that has status 'c' or appears to extend
// beyond the file, and can lose everything after it. This package truncates only if no later data
// shows that the defect was once durable (see torn.go), and it backs up what it removes.

// scanner reads transactions and adds their records to an index.
type scanner struct {
	s       *Storage
	index   *oidindex.Index
	last    storage.TID
	order   tidOrder
	w       window
	from    int64            // position at which the scan began
	entries []oidindex.Entry // records of the transaction being read
	// Transactions with status 'c' before finishBefore count as finished with finishStatus (rule
	// G2). finished lists them.
	finishBefore int64
	finishStatus storage.TxnStatus
	finished     []txnHeader
	// If verifies is set, damaged lists the first damaged transactions. Their oids may mislead the index.
	verifies bool
	damaged  []storage.TID
}

// openProgress reports the progress of Open, so that a watchdog can distinguish a long scan from a
// hang.
type openProgress struct {
	ctx  context.Context // of the single call that it serves
	next int64           // position at which the next report is due
	task *progress.Task  // shows the position to the operator; may be nil
	end  int64           // of the file that task reads
}

// progressInterval is the number of bytes between two progress reports.
const progressInterval = 1 << 20

// at reports that Open has reached pos. It returns an error if Open was canceled.
func (p *openProgress) at(pos int64) error {
	if pos >= p.next {
		storage.StillOpening(p.ctx)
		p.task.Report(float64(pos) / float64(p.end))
		p.next = pos + progressInterval
	}
	return p.ctx.Err()
}

// openReader reports the progress of Open through a file that it reads from its start.
type openReader struct {
	openProgress
	r   io.Reader
	pos int64
}

// Read implements io.Reader.
func (r *openReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	r.pos += int64(n)
	_ = r.at(r.pos) // a failed read would look like a damaged file
	return n, err
}

// scan reads from the transaction at pos to the end of the file. It returns the end of the last
// complete transaction, and the defect of the torn tail, if there is one.
func (sc *scanner) scan(ctx context.Context, pos int64) (int64, *defect, error) {
	progress := openProgress{ctx: ctx, task: progress.Start(ctx, "indexing "+sc.s.path), end: sc.w.end}
	defer progress.task.End()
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
				return pos, bad, nil // left for a writer to finish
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

// transaction reads the transaction at pos and, if it is valid, indexes its records.
func (sc *scanner) transaction(pos int64) (txnHeader, *defect, error) {
	h, bad, err := sc.w.header(pos)
	if bad != nil && (h.status == statusCheckpoint || h.status == 0) {
		// The transaction was not finished, or its header spans two sectors of which one was not
		// written.
		bad.torn = true
	}
	if err != nil || bad != nil && bad.torn {
		return h, bad, err
	}
	// Check the trailer first: if it is missing, any other defect is a torn write too.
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
	if sc.verifies && len(sc.damaged) < maxReported {
		if damaged, _ := sc.w.damaged(h); damaged { // indexing does not need readable data
			sc.damaged = append(sc.damaged, h.tid)
		}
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

// findFinished reports whether the transactions with status 'c' from pos on belong to a round that
// a power failure interrupted, which is the case if a finished transaction directly follows them
// (rules G1 to G3). A round writes at most commitqueue.MaxBatch statuses, so if more transactions follow, the
// 'c' is a corrupted status.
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
			if n >= commitqueue.MaxBatch {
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

// durableAfter reports whether a complete transaction anywhere after pos proves that the data at
// pos was durable. Records hold the position of their transaction, so data that merely resembles
// one, such as a FileStorage stored in an object, does not count. After an undecided transaction,
// other undecided ones prove nothing: a copy of a live file may have the first from before its
// status was written, and the next from a later time.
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

// mayBeTxnHeader is a cheap test of whether a transaction header can begin at b[0].
func mayBeTxnHeader(b []byte) bool {
	switch storage.TxnStatus(b[statusOffset]) {
	case storage.StatusNormal, storage.StatusPacked, statusUndone, statusCheckpoint:
		return b[8] == 0 && b[9] == 0 // lengths have at most 48 bits
	}
	return false
}

// isUndecided reports whether the transaction header at b[0] has status 'c'.
func isUndecided(b []byte) bool { return storage.TxnStatus(b[statusOffset]) == statusCheckpoint }

// isComplete reports whether the transaction with header b at pos is complete, judging by its
// lengths and its first record.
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
