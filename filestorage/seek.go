package filestorage

import (
	"errors"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Finding a tid does not scan the log (rule N2). Transactions cannot be recognized at an arbitrary
// offset, because an object's data may imitate them. But the oid index and the records' pointers
// give true positions of records, and each record points to its transaction. A search therefore
// narrows its range with, in this order:
//
//  1. The seek points and the results of recent searches, which need no read.
//  2. A bisection over the anchors; see seekIndex.
//  3. A walk from both ends of the range. A long range that remains has no current records, so its
//     objects were rewritten, and the walk jumps along their pointers to previous records.

const (
	// walkDistance is the length of a range that is cheaper to walk than to divide.
	walkDistance = 64 << 10
	// maxBadProbes is the number of damaged records after which a search only walks.
	maxBadProbes = 8
	// jumpRecords is the number of records of a transaction whose pointers are considered for a jump.
	jumpRecords = 16
)

// find returns the position of the first transaction with a tid ≥ from, or the end of the log.
func (r *logReader) find(from storage.TID) (int64, error) {
	if r.src.check.Load() == nil {
		r.check = nil // before the order is loaded, which is stored first
	}
	if st := r.src.order.Load(); st.affects(from) {
		r.check = nil
		return r.findUnordered(from, st)
	}
	if from > r.last {
		return r.end, nil
	}
	pos, err := r.search(from)
	if errors.Is(err, errOrderLearned) {
		return r.find(from)
	}
	return pos, err
}

// search implements find for a tid that divides the log into earlier and later transactions.
func (r *logReader) search(from storage.TID) (int64, error) {
	s := tidSearch{r: r, from: from, front: datafs.MagicLen, back: r.end}
	if r.src.order.Load() == nil {
		s.front, s.back = r.src.seeks.around(from, datafs.MagicLen, r.end)
	}
	var err error
	for n := 0; n < 2 && s.front < s.back && err == nil; n++ { // most searches are for an end of the log
		_, err = s.step()
	}
	if err == nil {
		err = s.bisect()
	}
	if err == nil {
		err = s.walk()
	}
	return s.back, err
}

// tidSearch is the state of one search.
type tidSearch struct {
	r    *logReader
	from storage.TID
	// front and back are transaction boundaries. The result lies between them, inclusive.
	front, back int64
	probes      datafs.Window
	badProbes   int
	// Why an end of the range cannot be read.
	frontErr, backErr error
}

// narrow shortens the range with h, which lies in it and was read through w.
func (s *tidSearch) narrow(h datafs.TxnHeader, w *datafs.Window) error {
	if err := s.r.checkTID(h, w); err != nil {
		return err
	}
	hidden, err := s.hasHiddenTID(h, w)
	if err != nil {
		return err
	}
	if !hidden {
		s.r.addSeekPoint(h)
	}
	if h.TID == s.from && s.r.src.order.Load() == nil { // any other tid may be damaged
		s.r.src.seeks.addRecent(seekPoint{h.TID, h.Pos}, s.r.seekGen)
	}
	if h.TID >= s.from || hidden {
		s.back, s.backErr = h.Pos, nil
	} else {
		s.front, s.frontErr = h.Next(), nil
	}
	return nil
}

// hasHiddenTID reports whether only damage puts h before the wanted tid: its header steps back, and its first record has a
// tid in the wanted range. Without sums nothing else shows that, and a copy that resumes there would skip h (rule V16).
func (s *tidSearch) hasHiddenTID(h datafs.TxnHeader, w *datafs.Window) (bool, error) {
	if h.TID >= s.from || h.Records() == h.End() || h.Pos == datafs.MagicLen {
		return false, nil
	}
	var rec datafs.RecordHeader
	read := func(w *datafs.Window) (_ *datafs.Defect, err error) {
		rec, _, err = w.Record(h.Records(), h)
		return nil, err
	}
	if w.Holds(h.Records(), h.Records()+datafs.MaxRecordHeaderLen) {
		_, _ = read(w) // from memory
	} else if _, err := s.try(read); err != nil {
		return false, err
	}
	if rec.Txn != h.Pos || rec.TID < s.from {
		return false, nil
	}
	var previous datafs.TxnHeader
	ok, err := s.try(func(w *datafs.Window) (bad *datafs.Defect, err error) {
		previous, bad, err = w.Before(h.Pos)
		return bad, err
	})
	return ok && h.TID <= previous.TID, err
}

// step reads one transaction at each end of the range, and returns the later one. If one end is
// unreadable, the search continues from the other.
func (s *tidSearch) step() (h datafs.TxnHeader, err error) {
	if s.frontErr == nil {
		if h, err = s.r.header(s.front); err == nil {
			err = s.narrow(h, &s.r.w)
		}
		if isUnreadable(err) {
			s.frontErr = err
		} else if err != nil || s.front >= s.back {
			return h, err
		}
	}
	if s.backErr == nil {
		if h, err = s.r.before(s.back); err == nil {
			err = s.narrow(h, &s.r.tail)
		}
		if !isUnreadable(err) {
			return h, err
		}
		s.backErr = err
	}
	return datafs.TxnHeader{}, s.frontErr
}

func isUnreadable(err error) bool {
	return err != nil && (isCorrupt(err) || errors.Is(err, syscall.EIO) || heal.IsConfined(err))
}

// canDivide reports whether a probe is worth its reads.
func (s *tidSearch) canDivide() bool {
	return s.back-s.front > walkDistance && s.badProbes < maxBadProbes
}

func (s *tidSearch) bisect() error {
	if !s.canDivide() {
		return nil
	}
	anchors := s.r.anchors(s.front, s.back)
	for s.canDivide() {
		i, _ := slices.BinarySearch(anchors, s.front)
		j, _ := slices.BinarySearch(anchors, s.back)
		if anchors = anchors[i:j]; len(anchors) == 0 {
			break
		}
		middle := len(anchors) / 2
		_, ok, err := s.probe(anchors[middle])
		if err != nil {
			return err
		}
		if !ok {
			anchors = slices.Concat(anchors[:middle], anchors[middle+1:])
		}
	}
	return nil
}

func (s *tidSearch) walk() error {
	for tried := s.back + walkDistance; s.front < s.back; {
		h, err := s.step()
		if err == nil && tried-s.back >= walkDistance {
			err = s.jump(h)
			tried = s.back
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// jump follows pointers to previous records, starting in h, for as long as they move the back of
// the range.
func (s *tidSearch) jump(h datafs.TxnHeader) error {
	for ok := true; ok && h.Pos == s.back && s.canDivide(); {
		var target int64
		middle := (s.front + s.back) / 2
		off := func(pos int64) int64 { return max(pos-middle, middle-pos) }
		_, err := s.try(func(w *datafs.Window) (*datafs.Defect, error) {
			for pos, n := h.Records(), 0; pos < h.End() && n < jumpRecords; n++ {
				rec, bad, err := w.Record(pos, h)
				if bad != nil || err != nil {
					return bad, err
				}
				if rec.Prev >= s.front && rec.Prev < s.back-walkDistance && off(rec.Prev) < off(target) {
					target = rec.Prev
				}
				pos = rec.Next()
			}
			return nil, nil
		})
		if err != nil || target == 0 {
			return err
		}
		if h, ok, err = s.probe(target); err != nil {
			return err
		}
	}
	return nil
}

// probe narrows the range with the transaction of the record at pos, which lies in the range. ok is
// false if the two headers are damaged or disagree.
func (s *tidSearch) probe(pos int64) (h datafs.TxnHeader, ok bool, err error) {
	ok, err = s.try(func(w *datafs.Window) (*datafs.Defect, error) {
		b, err := w.At(pos, int(min(datafs.MaxRecordHeaderLen, s.back-pos)))
		if err != nil {
			return nil, err
		}
		rec, bad := datafs.ParseRecordHeader(b, pos, s.back)
		if bad != nil {
			return bad, nil
		}
		if h, bad, err = w.Header(rec.Txn); bad != nil || err != nil {
			return bad, err
		}
		if h.TID != rec.TID || h.Pos < s.front || h.Next() > s.back || rec.Next() > h.End() {
			return &datafs.Defect{Pos: pos, Reason: "record does not point to its transaction"}, nil
		}
		return w.Trailer(h) // the range may come to start there
	})
	if ok {
		err = s.narrow(h, &s.probes)
	}
	return h, ok, err
}

// try runs read, which the search can do without. Damage there is no error, because it may be far
// from the transactions that the caller wants.
func (s *tidSearch) try(read func(*datafs.Window) (*datafs.Defect, error)) (ok bool, err error) {
	if s.probes.File == nil {
		s.probes = datafs.Window{File: s.r.w.File, End: s.r.end, Buf: make([]byte, datafs.MetaWindowSize)}
	}
	err = s.r.step(func() (*datafs.Defect, error) { return read(&s.probes) })
	if isUnreadable(err) {
		s.badProbes++
		return false, nil
	}
	return err == nil, err
}
