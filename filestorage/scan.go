package filestorage

import (
	"context"
	"errors"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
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
	w       datafs.Window
	from    int64            // position at which the scan began
	entries []oidindex.Entry // records of the transaction being read
	// Transactions with status 'c' before finishBefore count as finished with finishStatus (rule
	// G2). finished lists them.
	finishBefore int64
	finishStatus storage.TxnStatus
	finished     []datafs.TxnHeader
	inFlight     bool // the scan has stopped at what may be a commit in progress
	// If verifies is set, damaged lists the first damaged transactions. Their oids may mislead the index.
	verifies bool
	damaged  []storage.TID
}

// openReader reports the progress of Open through a file that it reads from its start.
type openReader struct {
	datafs.OpenProgress
	r   io.Reader
	pos int64
}

// Read implements io.Reader.
func (r *openReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	r.pos += int64(n)
	_ = r.At(r.pos) // a failed read would look like a damaged file
	return n, err
}

// scan reads from the transaction at pos to the end of the file. It returns the end of the last
// complete transaction, and the defect of the torn tail, if there is one.
func (sc *scanner) scan(ctx context.Context, pos int64) (int64, *datafs.Defect, error) {
	progress := datafs.OpenProgress{Ctx: ctx, Task: progress.Start(ctx, "indexing "+sc.s.path), End: sc.w.End}
	defer progress.Task.End()
	for pos < sc.w.End {
		if err := progress.At(pos); err != nil {
			return 0, nil, err
		}
		h, bad, err := sc.transaction(pos)
		if err != nil {
			return 0, nil, sc.s.ioError("read", err)
		}
		if bad == nil {
			pos = h.Next()
			continue
		}
		if h.Status == datafs.StatusCheckpoint {
			if fenced, err := isFence(sc.s.path, pos); fenced || err != nil {
				return pos, bad, sc.searchError(ctx, err) // rule V18
			}
		}
		if !bad.Torn {
			if bad.Torn, err = sc.mayBeTorn(pos); err != nil {
				return 0, nil, sc.s.ioError("read", err)
			}
		}
		if bad.Torn && h.Status == datafs.StatusCheckpoint && pos >= sc.finishBefore {
			found, err := sc.findFinished(ctx, pos)
			switch {
			case err != nil:
				return 0, nil, err
			case found && pos < sc.finishBefore:
				sc.w.Discard() // a live writer may have aborted and replaced the buffered transaction
				continue
			case found: // left for a writer to finish
				return pos, bad, sc.checkNotShifted(ctx, pos, bad)
			}
		}
		sc.inFlight = h.Status == datafs.StatusCheckpoint
		return pos, bad, sc.checkTorn(ctx, pos, bad)
	}
	return pos, nil, nil
}

// checkTorn returns an error unless a crash can have left the file from pos on, where a transaction has the
// defect bad (rules G7 and G10).
func (sc *scanner) checkTorn(ctx context.Context, pos int64, bad *datafs.Defect) error {
	next, err := datafs.SearchTail(sc.w.File, pos, sc.w.End, sc.last).Proof(ctx, bad.Undecided)
	switch {
	case next != nil && (bad.Torn || next.Shifted()):
		return sc.refuseGap(pos, bad, next)
	case !bad.Torn:
		return sc.s.refuse(*bad)
	}
	return sc.searchError(ctx, err)
}

// checkNotShifted is checkTorn for an undecided transaction that finished ones may follow.
func (sc *scanner) checkNotShifted(ctx context.Context, pos int64, bad *datafs.Defect) error {
	next, err := datafs.SearchTail(sc.w.File, pos, sc.w.End, sc.last).First(ctx, (*datafs.FoundTxn).Shifted)
	if next != nil {
		return sc.refuseGap(pos, bad, next)
	}
	return sc.searchError(ctx, err)
}

func (sc *scanner) refuseGap(pos int64, bad *datafs.Defect, next *datafs.FoundTxn) error {
	gap := *bad
	gap.Reason += "; " + datafs.DescribeGap(pos, sc.last, next)
	return sc.s.refuse(gap)
}

func (sc *scanner) searchError(ctx context.Context, err error) error {
	if err == nil || errors.Is(err, ctx.Err()) {
		return err
	}
	return sc.s.ioError("read", err)
}

// transaction reads the transaction at pos and, if it is valid, indexes its records.
func (sc *scanner) transaction(pos int64) (datafs.TxnHeader, *datafs.Defect, error) {
	h, bad, err := sc.w.Header(pos)
	if bad != nil && (h.Status == datafs.StatusCheckpoint || h.Status == 0) {
		// The transaction was not finished, or its header spans two sectors of which one was not
		// written.
		bad.Torn = true
	}
	if err != nil || bad != nil && bad.Torn {
		return h, bad, err
	}
	// Check the trailer first: if it is missing, any other defect is a torn write too.
	torn, err := sc.w.Trailer(h)
	switch {
	case err != nil || torn != nil:
		return h, torn, err
	case bad != nil:
		return h, bad, nil
	case h.Status == datafs.StatusCheckpoint && pos >= sc.finishBefore:
		return h, &datafs.Defect{Pos: pos, TID: h.TID, Torn: true, Undecided: true, Reason: "transaction was not finished"}, nil
	}
	if h.Status == datafs.StatusCheckpoint {
		h.Status = sc.finishStatus
		sc.finished = append(sc.finished, h)
	}
	sc.entries = sc.entries[:0]
	for pos := h.Records(); pos < h.End(); {
		rec, bad, err := sc.w.Record(pos, h)
		if bad != nil || err != nil {
			return h, bad, err
		}
		sc.entries = append(sc.entries, oidindex.Entry{OID: rec.OID, Pos: pos})
		pos = rec.Next()
	}
	if sc.verifies && len(sc.damaged) < maxReported {
		if damaged, _ := sc.w.Damaged(h); damaged { // indexing does not need readable data
			sc.damaged = append(sc.damaged, h.TID)
		}
	}
	sc.last = h.TID
	sc.order.add(h.TID)
	if h.Status != datafs.StatusUndone {
		sc.index.SetAll(sc.entries)
	}
	return h, nil, nil
}

// findFinished reports whether the transactions with status 'c' from pos on belong to a round that
// a power failure interrupted, which is the case if a finished transaction directly follows them
// (rules G1 to G3). A round writes at most commitqueue.MaxBatch statuses, so if more transactions follow, the
// 'c' is a corrupted status. A read-only storage finishes only those that a later footer shows to be durable.
func (sc *scanner) findFinished(ctx context.Context, pos int64) (bool, error) {
	w := datafs.Window{File: sc.w.File, End: sc.w.End}
	through, durable, last := pos, pos, sc.last
	var as storage.TxnStatus
	progress := datafs.OpenProgress{Ctx: ctx}
	for n := 0; pos < w.End; n++ {
		if err := progress.At(pos); err != nil {
			return false, err
		}
		h, bad, err := w.Complete(pos)
		if err != nil {
			return false, sc.s.ioError("read", err)
		}
		if bad != nil || h.TID <= last && sc.order.least == 0 {
			break
		}
		if h.Status != datafs.StatusCheckpoint {
			if n >= commitqueue.MaxBatch {
				return false, nil
			}
			through, as = h.Pos, h.Status
			if footer, applies, _ := w.Footer(h); applies { // an unreadable one proves nothing
				durable = max(durable, footer.DurableEnd)
			}
		}
		pos, last = h.Next(), h.TID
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
