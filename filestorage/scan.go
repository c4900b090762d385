package filestorage

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// An interrupted write leaves a last transaction that is incomplete, has status 'c', or has
// unwritten sectors. Truncating it, along with later transactions of the same round, loses nothing
// that was acknowledged. Corruption is different, because acknowledged transactions may follow it.
// ZODB's read_index truncates at the first transaction that has status 'c' or appears to extend
// beyond the file, and can lose everything after it. This package truncates only if no later data
// shows that the defect was once durable (see torn.go and gap.go), and it backs up what it removes.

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
	inFlight     bool // the scan has stopped at what may be a commit in progress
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
		if h.status == statusCheckpoint {
			if fenced, err := isFence(sc.s.path, pos); fenced || err != nil {
				return pos, bad, sc.searchError(ctx, err) // rule V18
			}
		}
		if !bad.torn {
			if bad.torn, err = sc.mayBeTorn(pos); err != nil {
				return 0, nil, sc.s.ioError("read", err)
			}
		}
		if bad.torn && h.status == statusCheckpoint && pos >= sc.finishBefore {
			found, err := sc.findFinished(ctx, pos)
			switch {
			case err != nil:
				return 0, nil, err
			case found && pos < sc.finishBefore:
				sc.w.n = 0 // a live writer may have aborted and replaced the buffered transaction
				continue
			case found: // left for a writer to finish
				return pos, bad, sc.checkNotShifted(ctx, pos, bad)
			}
		}
		sc.inFlight = h.status == statusCheckpoint
		return pos, bad, sc.checkTorn(ctx, pos, bad)
	}
	return pos, nil, nil
}

// checkTorn returns an error unless a crash can have left the file from pos on, where a transaction has the
// defect bad (rules G7 and G10).
func (sc *scanner) checkTorn(ctx context.Context, pos int64, bad *defect) error {
	next, err := searchTail(sc.w.r, pos, sc.w.end, sc.last).proof(ctx, bad.undecided)
	switch {
	case next != nil && (bad.torn || next.shifted()):
		return sc.refuseGap(pos, bad, next)
	case !bad.torn:
		return sc.s.refuse(*bad)
	}
	return sc.searchError(ctx, err)
}

// checkNotShifted is checkTorn for an undecided transaction that finished ones may follow.
func (sc *scanner) checkNotShifted(ctx context.Context, pos int64, bad *defect) error {
	next, err := searchTail(sc.w.r, pos, sc.w.end, sc.last).first(ctx, (*foundTxn).shifted)
	if next != nil {
		return sc.refuseGap(pos, bad, next)
	}
	return sc.searchError(ctx, err)
}

func (sc *scanner) refuseGap(pos int64, bad *defect, next *foundTxn) error {
	gap := *bad
	gap.reason += "; " + describeGap(pos, sc.last, next)
	return sc.s.refuse(gap)
}

func (sc *scanner) searchError(ctx context.Context, err error) error {
	if err == nil || errors.Is(err, ctx.Err()) {
		return err
	}
	return sc.s.ioError("read", err)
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
		sc.index.SetAll(sc.entries)
	}
	return h, nil, nil
}

// findFinished reports whether the transactions with status 'c' from pos on belong to a round that
// a power failure interrupted, which is the case if a finished transaction directly follows them
// (rules G1 to G3). A round writes at most commitqueue.MaxBatch statuses, so if more transactions follow, the
// 'c' is a corrupted status. A read-only storage finishes only those that a later footer shows to be durable.
func (sc *scanner) findFinished(ctx context.Context, pos int64) (bool, error) {
	w := window{r: sc.w.r, end: sc.w.end}
	through, durable, last := pos, pos, sc.last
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
			if footer, applies, _ := w.footer(h); applies { // an unreadable one proves nothing
				durable = max(durable, footer.DurableEnd)
			}
		}
		pos, last = h.next(), h.tid
	}
	if as == 0 {
		return false, nil
	}
	if sc.s.readOnly {
		through = min(through, durable)
	}
	sc.finishBefore, sc.finishStatus = through, as
	return true, nil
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
