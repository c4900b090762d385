package filestorage

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// tidOrder describes a log with out-of-order tids.
//
// Tids normally increase, and all log comparison relies on that. But a wrong clock, or a script
// that copied transactions with their ids, can leave a transaction with a lower tid than an earlier
// one. Python serves such files, and so does this package, without changing any id that a client or
// a replica may know:
//
//   - An object's current revision is its last one in the file, regardless of tids.
//   - LastTID must be the greatest tid, because clients load revisions before its successor. The
//     first open for writing therefore appends an empty transaction with a greater tid.
//   - Iterate follows file order: from = t+1 means everything after transaction t, which is
//     equivalent if tids increase. An interrupted copy can therefore resume.
//   - Iterate sets Meta.StepsBack, which makes another FileStorage accept such a transaction, so
//     that a copy has the same log.
type tidOrder struct {
	least    storage.TID // least out-of-order tid; 0 if there is none
	peak     storage.TID // greatest tid before the last out-of-order transaction
	greatest storage.TID // greatest tid in the log
	// late is true if the order became known after Open. The storage cannot then append a transaction
	// without a mirror's knowledge, so until it is reopened, new tids need only exceed the last one.
	late bool
}

// add records the next transaction of the file.
func (st *tidOrder) add(tid storage.TID) {
	if tid <= st.greatest {
		if st.least == 0 {
			st.least = tid
		}
		st.least, st.peak = min(st.least, tid), st.greatest
	}
	st.greatest = max(st.greatest, tid)
}

// affects reports whether tid or its predecessor lies in the range in which tids may be out of
// order.
func (st *tidOrder) affects(tid storage.TID) bool {
	return st != nil && tid >= st.least && tid <= st.peak+1
}

// orderAfter returns the state from which to continue after the transaction last.
func (src *source) orderAfter(last storage.TID) tidOrder {
	st := tidOrder{greatest: last}
	if known := src.order.Load(); known != nil {
		st = *known
		st.greatest = max(st.greatest, last) // st is stored only at out-of-order tids
	}
	return st
}

// setOrder stores st if it has out-of-order tids.
func (src *source) setOrder(st tidOrder) {
	if st.least != 0 {
		src.order.Store(&st)
	}
}

// greatestTID returns the greatest tid of the log, whose last transaction is last.
func (src *source) greatestTID(last storage.TID) storage.TID {
	if st := src.order.Load(); st != nil {
		return max(last, st.greatest)
	}
	return last
}

// tidOrderBefore returns the state for the file truncated at pos, so that truncated transactions do
// not restrict the tids of their replacements.
func (r *logReader) tidOrderBefore(pos int64) (*tidOrder, error) {
	known := r.src.order.Load()
	if known == nil {
		return nil, nil
	}
	st, renumbered, err := r.readOrder(pos)
	if renumbered != nil {
		err = r.s.corrupt(renumbered)
	}
	if err != nil || st.least == 0 {
		return nil, err
	}
	st.late = known.late
	return &st, nil
}

// readOrder reads all transaction headers before end. It stops at an error or at a renumbered or
// misplaced transaction, and then returns the state up to there.
func (r *logReader) readOrder(end int64) (st tidOrder, renumbered *datafs.Defect, err error) {
	progress := datafs.OpenProgress{Ctx: r.ctx}
	var previous datafs.TxnHeader
	for pos := int64(datafs.MagicLen); pos < end; {
		if err := progress.At(pos); err != nil {
			return st, nil, err
		}
		h, err := r.header(pos)
		if err != nil {
			return st, nil, err
		}
		if is, err := r.renumbered(h, &r.w); err != nil {
			return st, nil, err
		} else if is {
			return st, &datafs.Defect{Pos: h.Records(), TID: h.TID, Reason: datafs.ReasonTIDMismatch}, nil
		}
		if h.TID <= previous.TID {
			if bad, err := r.misplaced(previous, h); bad != nil || err != nil {
				return st, bad, err
			}
		}
		st.add(h.TID)
		pos, previous = h.Next(), h
	}
	return st, nil, nil
}

// misplaced returns a defect if the tids step back from previous to h because parts of the file have changed
// places (rule G10). The file then has the size and the end that its index expects.
func (r *logReader) misplaced(previous, h datafs.TxnHeader) (bad *datafs.Defect, _ error) {
	err := r.step(func() (*datafs.Defect, error) {
		for _, h := range []datafs.TxnHeader{previous, h} {
			t, err := datafs.TxnAt(&r.w, h.Pos)
			if err != nil {
				return nil, err
			}
			// An empty transaction has only its footer, which a pack by Python leaves outdated.
			if t != nil && t.Shifted() && h.Records() < h.End() {
				bad = &datafs.Defect{
					Pos:    h.Pos,
					TID:    h.TID,
					Reason: fmt.Sprintf("parts of the file are out of order: this transaction was written at offset %d", t.Origin),
				}
			}
		}
		return nil, nil
	})
	return bad, err
}

// findUnordered implements find for out-of-order tids. It returns the position after transaction
// from-1, or else that of transaction from, or else that of the first greater tid. It reads only
// the part of the log that st affects.
func (r *logReader) findUnordered(from storage.TID, st *tidOrder) (int64, error) {
	pos, err := r.search(st.least - 1) // that transaction may be from-1
	if err != nil {
		return 0, err
	}
	exact, later := int64(-1), int64(-1)
	for tid := storage.TID(0); pos < r.end && tid <= st.peak+1; {
		h, err := r.header(pos)
		if err != nil {
			return 0, err
		}
		tid = h.TID
		switch {
		case h.TID == from-1:
			return h.Next(), nil
		case h.TID == from && exact < 0:
			exact = pos
		case h.TID > from && later < 0:
			later = pos
		}
		pos = h.Next()
	}
	switch {
	case exact >= 0:
		return exact, nil
	case later >= 0:
		return later, nil
	}
	return r.end, nil
}

// loadTIDOrder determines whether the tids before end are out of order. It reads that from the file
// f of size bytes, which holds the index x, and then reports known. Python's index lacks the
// information, so a check begins instead; see tidcheck.go.
func (s *Storage) loadTIDOrder(ctx context.Context, x *oidindex.Index, f *os.File, size, end int64) (known bool, err error) {
	mark, n, err := readTrailer(f, size)
	checked, unchecked := tidRun{next: datafs.MagicLen}, end
	switch {
	case err != nil:
		return false, err
	case mark == tidOrderMark, mark == oldTIDOrderMark && n[0] == 0:
		s.f.setOrder(tidOrder{least: storage.TID(n[0]), peak: storage.TID(n[1]), greatest: storage.TID(n[2])})
		return true, nil
	case end <= datafs.MagicLen:
		return false, nil
	case mark == tidCheckMark && datafs.MagicLen <= n[0] && n[0] < n[2] && n[2] <= uint64(end):
		checked, unchecked = tidRun{next: int64(n[0]), last: storage.TID(n[1])}, int64(n[2])
	}
	return false, s.beginCheck(ctx, x, checked, unchecked, end)
}

// renumbered reports whether h is an out-of-order transaction that ZODB has copied: the header has
// a new, later tid, but the records keep the old one. Such a file is refused, because it cannot be
// replicated and could only be opened with an index.
func (r *logReader) renumbered(h datafs.TxnHeader, w *datafs.Window) (is bool, err error) {
	if h.Records() == h.End() {
		return false, nil
	}
	err = r.step(func() (*datafs.Defect, error) {
		rec, _, err := w.Record(h.Records(), h)
		is = err == nil && rec.Txn == h.Pos && rec.TID < h.TID
		return nil, err
	})
	return is, err
}

// The index file ends with this trailer, which Python does not read.
const (
	tidOrderMark = "tids that step back:2"
	tidOrderLen  = len(tidOrderMark) + 3*8
	// oldTIDOrderMark is the mark of earlier versions. Their copies may lack the peak, so it is
	// trusted only if it says that all tids increase.
	oldTIDOrderMark = "tids that step back: "
	// tidCheckMark replaces tidOrderMark during a check. It is followed by the end and the last tid of
	// the checked prefix, and by the end of the check. Earlier versions ignore it, and scan the log.
	tidCheckMark = "tids are checked to: "
)

// tidOrderTrailer returns the trailer for the index file.
func (s *Storage) tidOrderTrailer() []byte {
	s.mu.RLock()
	c, st := s.f.check.Load(), s.f.orderAfter(0)
	s.mu.RUnlock()
	mark, numbers := tidOrderMark, [3]uint64{uint64(st.least), uint64(st.peak), uint64(st.greatest)}
	if c != nil {
		checked := c.prefix()
		mark, numbers = tidCheckMark, [3]uint64{uint64(checked.next), uint64(checked.last), uint64(c.end)}
	}
	b := []byte(mark)
	for _, n := range numbers {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	return b
}

// readTrailer reads what may be the trailer of an index file of size bytes.
func readTrailer(f *os.File, size int64) (mark string, numbers [3]uint64, err error) {
	if size < int64(tidOrderLen) {
		return "", numbers, nil
	}
	var b [tidOrderLen]byte
	if err := osfile.ReadFull(f, b[:], size-int64(tidOrderLen)); err != nil {
		return "", numbers, err
	}
	for i := range numbers {
		numbers[i] = binary.BigEndian.Uint64(b[len(tidOrderMark)+8*i:])
	}
	return string(b[:len(tidOrderMark)]), numbers, nil
}

// copyingSuffix names a marker file that exists while the log is an unfinished copy of a log with
// out-of-order tids. The rest of the copy must come next, so Open does not append a covering
// transaction.
const copyingSuffix = ".copying"

// writeCopyMarker creates that marker file. The caller holds the commit lock.
func (s *Storage) writeCopyMarker() error {
	if s.voter.copying {
		return nil
	}
	f, err := s.data.FS.Create(s.path + copyingSuffix)
	if err == nil {
		err = f.Close()
	}
	if err == nil {
		err = s.data.FS.SyncDir(s.path)
	}
	if err != nil {
		return s.ioError("vote", err)
	}
	s.voter.copying = true
	return nil
}

// chooseTID assigns the transaction's tid, or validates an explicit one. last is the last tid of
// the log.
func (t *txn) chooseTID(last storage.TID) error {
	s := t.s
	greatest := last
	if st := s.f.order.Load(); st != nil && (!st.late || t.meta.StepsBack) {
		greatest = max(last, st.greatest)
	}
	if !t.explicitTID {
		t.meta.TID = storage.NextTID(s.clock(), greatest)
	}
	switch {
	case t.meta.TID >= storage.MaxTID:
	case t.meta.TID > greatest:
		return nil
	case t.meta.StepsBack:
		st := s.f.orderAfter(last)
		st.add(t.meta.TID)
		s.f.setOrder(st)
		return s.writeCopyMarker()
	}
	return &storage.TIDOrderError{TID: t.meta.TID, Last: greatest}
}

// appendCoveringTxn appends an empty transaction with the greatest tid to a log whose last tid is
// not its greatest. Storages with the same log get an identical transaction, whether packed or not.
// A shorter log, such as an old backup, gets a different one, so that it cannot pass for the whole
// log.
func (s *Storage) appendCoveringTxn(ctx context.Context) error {
	st := s.f.order.Load()
	if st == nil {
		return nil
	}
	if st.greatest <= s.last {
		return vfs.RemoveIfExists(s.data.FS, s.path+copyingSuffix)
	}
	if _, err := os.Lstat(s.path + copyingSuffix); !isMissing(err) {
		s.voter.copying = true
		return err
	}
	s.log.Warn("transaction ids are out of order; appending an empty transaction with a later id", "backend", s.path,
		"last", s.last, "greatest", st.greatest)
	txn, err := s.Begin(ctx, storage.Meta{TID: st.greatest + 1, Description: compare.CoveringDescription(s.last)})
	if err != nil {
		return err
	}
	if _, err = txn.Vote(ctx); err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}
