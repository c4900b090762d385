package filestorage

import (
	"cmp"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// seekIndex are places in a file at which transactions begin, some way apart. Whoever
// walks over the file notes them, so that the next one who looks for a tid walks from the
// nearest one: a recovery that reads a log in parts does not walk over all of it again
// for each of them. They take no more than maxSeekPoints times 16 bytes.
type seekIndex struct {
	mu      sync.Mutex
	points  []seekPoint // in order, at least apart bytes from each other
	spacing int64
	gen     int // how often the file was cut: a reader from before that notes nothing
}

type seekPoint struct {
	tid storage.TID
	pos int64
}

const (
	maxSeekPoints = 16 << 10
	seekSpacing   = 64 << 10 // at first; twice as much each time that there are too many
)

// generation returns what note is to be given by one who reads the file as it is now.
func (l *seekIndex) generation() (truncations int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.gen
}

// add notes that the transaction tid begins at pos, unless that is close to another one.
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

func (l *seekIndex) searchLocked(tid storage.TID) (i int, found bool) {
	return slices.BinarySearchFunc(l.points, tid, func(p seekPoint, tid storage.TID) int { return cmp.Compare(p.tid, tid) })
}

// around returns where to look for the first transaction with a tid ≥ from: it begins at
// front or later, and at back if it does not before. start and end are the first and the
// last place that there are.
func (l *seekIndex) around(from storage.TID, start, end int64) (front, back int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := l.searchLocked(from)
	front, back = start, end
	if i > 0 {
		front = min(l.points[i-1].pos, end)
	}
	if i < len(l.points) {
		back = min(l.points[i].pos, end)
	}
	return front, back
}

// truncate forgets those from pos on, where the file is about to end.
func (l *seekIndex) truncate(pos int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.gen++
	l.points = slices.DeleteFunc(l.points, func(p seekPoint) bool { return p.pos >= pos })
}
