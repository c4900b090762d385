package filestorage

import (
	"errors"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Finding a tid does not scan the log (rule N2). Transactions cannot be recognized at an arbitrary
// offset, because an object's data may imitate them. But the oid index and the records' pointers
// give true positions of records, and each record points to its transaction. A search therefore
// narrows its range with, in this order:
//
//  1. The seek points, which need no read.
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
	s := tidSearch{r: r, from: from, front: magicLen, back: r.end}
	if r.src.order.Load() == nil {
		s.front, s.back = r.src.seeks.around(from, magicLen, r.end)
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
	probes      window
	badProbes   int
	// Why an end of the range cannot be read.
	frontErr, backErr error
}

// narrow shortens the range with h, which lies in it and was read through w.
func (s *tidSearch) narrow(h txnHeader, w *window) error {
	if err := s.r.checkTID(h, w); err != nil {
		return err
	}
	s.r.addSeekPoint(h)
	if h.tid >= s.from {
		s.back, s.backErr = h.pos, nil
	} else {
		s.front, s.frontErr = h.next(), nil
	}
	return nil
}

// step reads one transaction at each end of the range, and returns the later one. If one end is
// unreadable, the search continues from the other.
func (s *tidSearch) step() (h txnHeader, err error) {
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
	return txnHeader{}, s.frontErr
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
func (s *tidSearch) jump(h txnHeader) error {
	for ok := true; ok && h.pos == s.back && s.canDivide(); {
		var target int64
		middle := (s.front + s.back) / 2
		off := func(pos int64) int64 { return max(pos-middle, middle-pos) }
		_, err := s.try(func(w *window) (*defect, error) {
			for pos, n := h.records(), 0; pos < h.end() && n < jumpRecords; n++ {
				rec, bad, err := w.record(pos, h)
				if bad != nil || err != nil {
					return bad, err
				}
				if rec.prev >= s.front && rec.prev < s.back-walkDistance && off(rec.prev) < off(target) {
					target = rec.prev
				}
				pos = rec.next()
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
func (s *tidSearch) probe(pos int64) (h txnHeader, ok bool, err error) {
	ok, err = s.try(func(w *window) (*defect, error) {
		b, err := w.at(pos, int(min(maxRecordHeaderLen, s.back-pos)))
		if err != nil {
			return nil, err
		}
		rec, bad := parseRecordHeader(b, pos, s.back)
		if bad != nil {
			return bad, nil
		}
		if h, bad, err = w.header(rec.txn); bad != nil || err != nil {
			return bad, err
		}
		if h.tid != rec.tid || h.pos < s.front || h.next() > s.back || rec.next() > h.end() {
			return &defect{pos: pos, reason: "record does not point to its transaction"}, nil
		}
		return w.trailer(h) // the range may come to start there
	})
	if ok {
		err = s.narrow(h, &s.probes)
	}
	return h, ok, err
}

// try runs read, which the search can do without. Damage there is no error, because it may be far
// from the transactions that the caller wants.
func (s *tidSearch) try(read func(*window) (*defect, error)) (ok bool, err error) {
	if s.probes.r == nil {
		s.probes = window{r: s.r.w.r, end: s.r.end, buf: make([]byte, metaWindow)}
	}
	err = s.r.step(func() (*defect, error) { return read(&s.probes) })
	if isUnreadable(err) {
		s.badProbes++
		return false, nil
	}
	return err == nil, err
}
