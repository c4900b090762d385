package filestorage

import (
	"cmp"
	"math/bits"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/storage"
)

// seekIndex holds what a search by tid knows about a file without reading it. It exists only in
// memory, and takes less than 1 MiB.
//
// Its points map tids to positions. Commits and readers add them as they pass. Its anchors are
// positions of records, taken from the oid index, whose tids must be read from the file.
type seekIndex struct {
	mu      sync.Mutex
	points  []seekPoint // sorted, at least spacing bytes apart
	spacing int64
	gen     int // number of truncations; older readers cannot add points

	// recent holds the last transactions that were searched for by their own tid, newest first. The next search is
	// often for a neighbor, because callers that go through the log ask for one transaction at a time.
	recent [recentSeeks]seekPoint

	anchors  []int64 // sorted, and never modified
	anchored int64   // end of the file when the anchors were chosen
}

type seekPoint struct {
	tid storage.TID
	pos int64
}

const (
	recentSeeks   = 32
	maxSeekPoints = 16 << 10
	seekSpacing   = 64 << 10 // initial spacing; doubled whenever the index is full
	maxAnchors    = 64 << 10
	anchorBatch   = 16 << 10 // entries of the oid index that are read at a time under Storage.mu
)

// generation returns the value that a reader of the current file passes to add.
func (l *seekIndex) generation() (truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.gen
}

// add records that transaction tid begins at pos, unless another point is close.
func (l *seekIndex) add(tid storage.TID, pos int64, truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.spacing = max(l.spacing, seekSpacing)
	i, found := l.searchLocked(tid)
	switch {
	case found || l.gen != truncations:
		return
	case i > 0 && pos-l.points[i-1].pos < l.spacing:
		return
	case i < len(l.points) && l.points[i].pos-pos < l.spacing:
		return
	}
	l.points = slices.Insert(l.points, i, seekPoint{tid, pos})
	if len(l.points) < maxSeekPoints {
		return
	}
	l.spacing *= 2
	last := int64(-l.spacing)
	l.points = slices.DeleteFunc(l.points, func(p seekPoint) bool {
		if p.pos-last < l.spacing {
			return true
		}
		last = p.pos
		return false
	})
}

// pin is like add, for a transaction that the next search must find even if damage has given another one its tid.
func (l *seekIndex) pin(point seekPoint, truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch i, found := l.searchLocked(point.tid); {
	case l.gen != truncations:
	case found:
		l.points[i] = point
	default:
		l.points = slices.Insert(l.points, i, point)
	}
}

// addRecent records that a search has found a transaction.
func (l *seekIndex) addRecent(point seekPoint, truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.gen == truncations {
		copy(l.recent[1:], l.recent[:])
		l.recent[0] = point
	}
}

func (l *seekIndex) searchLocked(tid storage.TID) (i int, found bool) {
	return slices.BinarySearchFunc(l.points, tid, func(p seekPoint, tid storage.TID) int { return cmp.Compare(p.tid, tid) })
}

// around narrows the range from start to end in which to search for the first transaction with a
// tid ≥ from. That transaction begins between front and back, inclusive.
func (l *seekIndex) around(from storage.TID, start, end int64) (front, back int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, found := l.searchLocked(from)
	front, back = start, end
	if i > 0 {
		front = min(l.points[i-1].pos, end)
	}
	if i < len(l.points) {
		back = min(l.points[i].pos, end)
	}
	if found {
		front = back
	}
	for _, r := range l.recent {
		switch {
		case r.pos < front || r.pos >= back:
		case r.tid == from:
			return r.pos, r.pos
		case r.tid < from:
			front = r.pos // not its end, because a repair may have raised its tid
		default:
			back = r.pos
		}
	}
	return front, back
}

// truncate drops the points at or after pos, where the file is about to be truncated.
func (l *seekIndex) truncate(pos int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gen++
	l.anchors, l.anchored = nil, 0
	clear(l.recent[:])
	l.points = slices.DeleteFunc(l.points, func(p seekPoint) bool { return p.pos >= pos })
}

// addSeekPoint adds t, which is being published, if it reaches a multiple of seekSpacing.
func (src *source) addSeekPoint(t *commitqueue.Txn) {
	if t.Pos/seekSpacing != t.End/seekSpacing && src.order.Load() == nil {
		src.seeks.add(t.TID, t.Pos, src.seeks.generation())
	}
}

// anchors returns the anchors for a search between front and back. It chooses new ones if that takes
// less time than reading the part of the range that the old ones do not cover.
func (r *logReader) anchors(front, back int64) []int64 {
	l := &r.src.seeks
	l.mu.Lock()
	anchors, uncovered := l.anchors, back-max(front, l.anchored)
	l.mu.Unlock()
	r.s.mu.RLock()
	objects := int64(r.s.index.Len())
	r.s.mu.RUnlock()
	if uncovered <= max(walkDistance, objects/16) {
		return anchors
	}
	fresh, ok := r.chooseAnchors()
	if !ok {
		return anchors
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.gen == r.seekGen {
		l.anchors, l.anchored = fresh, r.end
	}
	return fresh
}

// chooseAnchors divides the file into equal parts, and returns the position of a current record in
// each part that has one. It fails if the file was truncated or replaced.
func (r *logReader) chooseAnchors() (anchors []int64, ok bool) {
	shift := bits.Len64(uint64(max(r.end/maxAnchors, datafs.MinWindowSize)))
	parts := make([]int64, r.end>>shift+1)
	s := r.s
	for next, more := storage.OID(0), true; more; {
		s.rlockSorted()
		if s.closed || s.f != r.src || s.truncations.Load() != r.truncations {
			s.mu.RUnlock()
			return nil, false
		}
		n := 0
		more = false
		for e := range s.index.From(next) {
			if n++; n > anchorBatch {
				next, more = e.OID, true
				break
			}
			if e.Pos < r.end {
				parts[e.Pos>>shift] = e.Pos
			}
		}
		s.mu.RUnlock()
	}
	return slices.DeleteFunc(parts, func(pos int64) bool { return pos == 0 }), true
}
