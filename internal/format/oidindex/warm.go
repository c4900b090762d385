package oidindex

import (
	"runtime"
	"slices"
)

// A lookup follows three pointers. In an index of millions of objects, each of them misses the processor's caches, so the
// cost of a pass over a log would grow faster than the log. The processor overlaps such misses only if they are
// independent and close together. Warm therefore takes each step for many objects before it takes the next.

// WarmBatch is the most objects that are warmed together.
const WarmBatch = 128

// Warm brings the entries of the objects in batch into the processor's cache. It changes nothing.
func (x *Index) Warm(batch []Entry) {
	var pages [WarmBatch]*page
	var slots [WarmBatch]*byte
	batch = batch[:min(len(batch), WarmBatch)]
	for i, e := range batch {
		pages[i] = x.pages.get(uint64(e.OID) >> pageBits)
	}
	sum, n := 0, 0
	for _, p := range pages[:len(batch)] {
		if p != nil {
			sum += len(p.packed)
		}
	}
	for i, e := range batch {
		if p := pages[i]; p != nil {
			if rank, ok := p.rank(uint8(e.OID)); ok {
				slots[n] = &p.packed[rank*posBytes]
				n++
			}
		}
	}
	for _, slot := range slots[:n] {
		sum += int(*slot)
	}
	runtime.KeepAlive(sum) // or the compiler removes the reads
}

// Warm is like [Index.Warm]. No [Marker] may be at work.
func (m *Marks) Warm(batch []Entry) {
	sum := uint64(0)
	for _, e := range batch {
		if p, word := m.pages.get(uint64(e.OID)>>pageBits), uint8(e.OID)/64; p != nil {
			sum += p.reached[word] + p.followed[word]
		}
	}
	runtime.KeepAlive(sum)
}

// SetAll calls Set for the entries, in order.
func (x *Index) SetAll(entries []Entry) {
	const worthwhile = 4
	for batch := range slices.Chunk(entries, WarmBatch) {
		if len(batch) >= worthwhile {
			x.Warm(batch)
		}
		for _, e := range batch {
			x.Set(e.OID, e.Pos)
		}
	}
}
