package filestorage

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// An object's revisions form a chain from the newest to the oldest. A long walk along it leaves bookmarks, from which
// later walks continue. Reading every revision, in any order, would otherwise take quadratic time. The bookmarks of a walk
// are densest at its end, where the next one is likely to end too. They are few, so that many objects fit into the table.

const (
	bookmarkSpacing = 4        // revisions, at least
	maxBookmarks    = 16 << 10 // of all objects; they take less than 2 MiB
)

// bookmark locates a record on a revision chain.
type bookmark struct {
	tid storage.TID
	pos int64
}

// bookmarks holds the bookmarks of a file.
type bookmarks struct {
	mu          sync.RWMutex
	byOID       map[storage.OID][]bookmark // newest first
	count       int
	truncations uint64 // of the views to which the positions apply
}

// recordBefore follows the chain from oid's current record at pos, and returns the first record with a tid < before, as
// recordAt does. Its position is 0 if there is none. next is the tid of the record that points to it, or 0.
func (v *view) recordBefore(ctx context.Context, oid storage.OID, pos int64, before storage.TID, buf []byte) (
	h datafs.RecordHeader, data []byte, next storage.TID, err error,
) {
	var passed []bookmark // element i is the last record that was reached after an odd multiple of bookmarkSpacing<<i steps
	descends, damagedReads := true, v.src.DamagedReads()
	for steps := uint(0); pos != 0; steps++ {
		if h, data, err = v.recordAt(pos, v.end, oid, buf); err != nil {
			return h, nil, 0, err
		}
		if h.TID < before {
			break
		}
		descends = descends && (steps == 0 || h.TID < next)
		switch {
		case steps == 0:
			h, err = v.skipToBookmark(h, before, buf)
		case steps%bookmarkSpacing == 0:
			deadline.Report(ctx)
			if descends {
				i := bits.TrailingZeros(steps / bookmarkSpacing)
				passed = slices.Replace(passed, i, min(i+1, len(passed)), bookmark{h.TID, h.Pos})
			}
		}
		if err := cmp.Or(err, ctx.Err()); err != nil {
			return h, nil, 0, err
		}
		pos, next = h.Prev, h.TID
	}
	// No later load may rely on a damaged pointer (rule Q17). Only this mode counts the damage that it reads.
	if len(passed) > 0 && heal.ModeOf(ctx) == heal.Repairing && v.src.DamagedReads() == damagedReads {
		v.src.bookmarks.add(oid, passed, v.truncations)
	}
	if pos == 0 {
		return datafs.RecordHeader{}, nil, next, nil
	}
	return h, data, next, nil
}

// recordOf returns the record that transaction tid has added to oid's chain, which begins at pos. Its position is 0 if
// there is none.
func (v *view) recordOf(ctx context.Context, oid storage.OID, pos int64, tid storage.TID, buf []byte) (datafs.RecordHeader, error) {
	h, _, _, err := v.recordBefore(ctx, oid, pos, tid+1, buf)
	for err == nil && h.TID != tid && h.Prev != 0 && v.src.order.Load().affects(tid) {
		deadline.Report(ctx)
		if err = ctx.Err(); err == nil {
			h, _, err = v.recordAt(h.Prev, v.end, oid, buf)
		}
	}
	if err != nil || h.TID != tid {
		return datafs.RecordHeader{}, err
	}
	return h, nil
}

// skipToBookmark returns the oldest bookmarked record that a walk from h to the revision before a tid would pass, or h.
func (v *view) skipToBookmark(h datafs.RecordHeader, before storage.TID, buf []byte) (datafs.RecordHeader, error) {
	mark, ok := v.src.bookmarks.find(h.OID, before, v.truncations)
	if !ok || mark.pos >= h.Pos || v.src.order.Load().affects(before) {
		return h, nil
	}
	marked, _, err := v.recordAt(mark.pos, v.end, h.OID, buf)
	if err == nil && marked.TID != mark.tid { // it was damaged or repaired since
		return h, nil
	}
	return marked, err
}

func searchBookmarks(marks []bookmark, tid storage.TID) (i int, found bool) {
	return slices.BinarySearchFunc(marks, tid, func(m bookmark, tid storage.TID) int { return cmp.Compare(tid, m.tid) })
}

// find returns the oldest bookmark of oid with a tid ≥ from.
func (b *bookmarks) find(oid storage.OID, from storage.TID, truncations uint64) (bookmark, bool) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	marks := b.byOID[oid]
	i, found := searchBookmarks(marks, from)
	if !found {
		i--
	}
	if i < 0 || b.truncations != truncations {
		return bookmark{}, false
	}
	return marks[i], true
}

func (b *bookmarks) add(oid storage.OID, marks []bookmark, truncations uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.byOID == nil || b.truncations != truncations {
		b.byOID = make(map[storage.OID][]bookmark)
		b.count, b.truncations = 0, truncations
	}
	for _, mark := range marks {
		if i, found := searchBookmarks(b.byOID[oid], mark.tid); !found {
			b.byOID[oid] = slices.Insert(b.byOID[oid], i, mark)
			b.count++
		}
	}
	if b.count >= maxBookmarks {
		b.thinLocked()
	}
}

// thinLocked drops every other bookmark of each object. Walks add them again where they are still needed.
func (b *bookmarks) thinLocked() {
	kept := make(map[storage.OID][]bookmark)
	b.count = 0
	for oid, marks := range b.byOID {
		for i := 1; i < len(marks); i += 2 {
			kept[oid] = append(kept[oid], marks[i])
			b.count++
		}
	}
	b.byOID = kept
}
