package filestorage

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A log whose tids step back.
//
// Tids rise in a log, and all that compares logs relies on it. But a clock that was wrong
// for a while, or a script that copied transactions with their ids, leaves files in which a
// transaction has an earlier tid than one before it. Python serves them, and so does this
// package, as they are: no id that a client or a copy may know is changed. For that
//
//   - an object's current revision is its last one in the file, whatever the tids say;
//   - LastTID must be later than all there are, since clients ask for what is before the
//     next one. So the first open for writing appends an empty transaction that is;
//   - Iterate goes by places in the file: from = t+1 means all after transaction t, which
//     is the same where tids rise. So a copy can go on where it was interrupted;
//   - Iterate sets Meta.StepsBack, with which another FileStorage takes such a transaction:
//     a copy has the same log.
//
// steps is what is known of the tids of such a file.
type tidOrder struct {
	least    storage.TID // of the transactions that step back; 0: none does
	peak     storage.TID // the greatest one before the last of those
	greatest storage.TID // of all
}

// add notes the next transaction of the file.
func (st *tidOrder) add(tid storage.TID) {
	if tid <= st.greatest {
		if st.least == 0 {
			st.least = tid
		}
		st.least, st.peak = min(st.least, tid), st.greatest
	}
	st.greatest = max(st.greatest, tid)
}

// affects tells whether tid, or the one before it, may be out of order: where all tids are
// less, or greater, the log rises.
func (st *tidOrder) affects(tid storage.TID) bool {
	return st != nil && tid >= st.least && tid <= st.peak+1
}

// orderAfter is what scanner.steps begins with, when the last transaction was last.
func (src *source) orderAfter(last storage.TID) tidOrder {
	st := tidOrder{greatest: last}
	if known := src.order.Load(); known != nil {
		st = *known
		st.greatest = max(st.greatest, last) // it is noted at steps only, and tids rise since
	}
	return st
}

// setOrder notes st if there is anything to note.
func (src *source) setOrder(st tidOrder) {
	if st.least != 0 {
		src.order.Store(&st)
	}
}

// greatestTID returns the greatest tid up to the transaction last, the last one.
func (src *source) greatestTID(last storage.TID) storage.TID {
	if st := src.order.Load(); st != nil {
		return max(last, st.greatest)
	}
	return last
}

// tidOrderBefore is what there is to note when the file ends at pos: what is cut off must not forbid what comes in its place.
func (r *logReader) tidOrderBefore(pos int64) (*tidOrder, error) {
	if r.src.order.Load() == nil {
		return nil, nil
	}
	var st tidOrder
	for at := int64(magicLen); at < pos; {
		h, err := r.header(at)
		if err != nil {
			return nil, err
		}
		st.add(h.tid)
		at = h.next()
	}
	if st.least == 0 {
		return nil, nil
	}
	return &st, nil
}

// findUnordered is find where tids do not rise: the place after transaction from-1, else
// that of from, else that of the first one that is later.
func (r *logReader) findUnordered(from storage.TID) (int64, error) {
	exact, later := int64(-1), int64(-1)
	for pos := int64(magicLen); pos < r.end; {
		h, err := r.header(pos)
		if err != nil {
			return 0, err
		}
		switch {
		case h.tid == from-1:
			return h.next(), nil
		case h.tid == from && exact < 0:
			exact = pos
		case h.tid > from && later < 0:
			later = pos
		}
		pos = h.next()
	}
	switch {
	case exact >= 0:
		return exact, nil
	case later >= 0:
		return later, nil
	}
	return r.end, nil
}

// loadTIDOrder finds out whether the tids before end step back: from the index file f of size
// bytes, or, where Python wrote that, which says nothing of it, from all transactions. That
// takes the longer the longer the file is, but a copy that was begun cannot be gone on with,
// and a new tid not be chosen, without it. known tells whether the index file said it.
func (s *Storage) loadTIDOrder(ctx context.Context, f *os.File, size, end int64) (known bool, err error) {
	st, known, err := readTIDOrder(f, size)
	if err != nil {
		return false, err
	}
	if !known && end > defaultSaveAfter {
		s.log.Info("scanning all transaction ids: the index does not record whether they are in order", "backend", s.path, "bytes", end)
	}
	w, progress := window{r: s.f.file, end: end}, openProgress{ctx: ctx}
	for pos := int64(magicLen); !known && pos < end; {
		if err := progress.at(pos); err != nil {
			return false, err
		}
		h, bad, err := w.header(pos)
		if err != nil || bad != nil {
			break // damage that the index hides
		}
		if w.renumbered(h) {
			return false, fmt.Errorf("%w: the records of transaction %v have an earlier id", oidindex.ErrInvalid, h.tid)
		}
		st.add(h.tid)
		pos = h.next()
	}
	s.f.setOrder(st)
	return known, nil
}

// renumbered tells whether the transaction h stepped back in a log that ZODB has copied: it has a
// new, later tid there, and its records keep theirs. Such a file is refused, as no copy can be
// made of it, and nothing but an index would let it be opened.
func (w *window) renumbered(h txnHeader) bool {
	if h.records() == h.end() {
		return false
	}
	rec, _, err := w.record(h.records(), h)
	return err == nil && rec.txn == h.pos && rec.tid < h.tid
}

// An index file ends with this, after what Python reads.
const (
	tidOrderMark = "tids that step back:2"
	tidOrderLen  = len(tidOrderMark) + 3*8
	// oldTIDOrderMark is what earlier versions wrote in its place. Their copies may lack a peak, so
	// it is believed only where it says that all tids rise.
	oldTIDOrderMark = "tids that step back: "
)

// appendSteps appends what is known.
func (s *Storage) tidOrderTrailer() []byte {
	s.mu.RLock()
	st := s.f.orderAfter(0)
	s.mu.RUnlock()
	b := []byte(tidOrderMark)
	for _, tid := range []storage.TID{st.least, st.peak, st.greatest} {
		b = binary.BigEndian.AppendUint64(b, uint64(tid))
	}
	return b
}

// readTIDOrder reads what appendSteps wrote at the end of the index file, of size bytes.
func readTIDOrder(f *os.File, size int64) (st tidOrder, found bool, err error) {
	if size < int64(tidOrderLen) {
		return st, false, nil
	}
	var b [tidOrderLen]byte
	if err := osfile.ReadFull(f, b[:], size-int64(tidOrderLen)); err != nil {
		return st, false, err
	}
	at := func(i int) storage.TID {
		return storage.TID(binary.BigEndian.Uint64(b[len(tidOrderMark)+8*i:]))
	}
	switch mark := string(b[:len(tidOrderMark)]); {
	case mark == tidOrderMark, mark == oldTIDOrderMark && at(0) == 0:
		return tidOrder{least: at(0), peak: at(1), greatest: at(2)}, true, nil
	}
	return st, false, nil
}

// copyingSuffix is that of a file that is there while the log is an unfinished copy of one
// whose tids step back: what the copy lacks comes next, not a transaction of ours.
const copyingSuffix = ".copying"

// writeCopyMarker makes that file. The caller holds the commit lock.
func (s *Storage) writeCopyMarker() error {
	if s.copying {
		return nil
	}
	f, err := s.dir.Create(s.path + copyingSuffix)
	if err == nil {
		err = f.Close()
	}
	if err == nil {
		err = s.dir.SyncDir(s.path)
	}
	if err != nil {
		return s.ioError("vote", err)
	}
	s.copying = true
	return nil
}

// chooseTID gives the transaction its tid, or checks the one that it was given. The last
// one of the log is last.
func (t *txn) chooseTID(last storage.TID) error {
	s := t.s
	greatest := s.f.greatestTID(last)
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

// appendCoveringTxn ends a log whose last tid is not its greatest with an empty transaction that
// is later than all. Storages with the same log get the same one, packed or not; one that ends
// earlier, such as an old backup, gets another one, for it must not pass for the whole log.
func (s *Storage) appendCoveringTxn(ctx context.Context) error {
	st := s.f.order.Load()
	if st == nil {
		return nil
	}
	if st.greatest <= s.last {
		return removeIfExists(s.dir, s.path+copyingSuffix)
	}
	if _, err := os.Lstat(s.path + copyingSuffix); !isMissing(err) {
		s.copying = true
		return err
	}
	s.log.Warn("transaction ids are out of order; appending an empty transaction with a later id", "backend", s.path,
		"last", s.last, "greatest", st.greatest)
	txn, err := s.Begin(ctx, storage.Meta{TID: st.greatest + 1,
		Description: fmt.Appendf(nil, "the ids of transactions step back before this one, which follows %v and is later than all", s.last)})
	if err != nil {
		return err
	}
	if _, err = txn.Vote(ctx); err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}
