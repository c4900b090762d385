package oidindex

import (
	"math/bits"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

// Marks records which objects of an index are reachable, in three bits per object. It does not
// retain the index. Its methods are for one goroutine; a [Marker] marks concurrently.
type Marks struct {
	pages pageTable[markPage]
	keys  []uint64 // sorted keys of pages
	// queue holds marked objects whose references have not been followed yet. When it is full,
	// overflow is set, and sweep finds further objects in the bitmaps.
	queue    []storage.OID
	overflow bool
	swept    int // index in keys at which the next sweep begins
	count    int // number of marked objects
}

type markPage struct {
	present  [pageSize / 64]uint64 // objects in the index; immutable
	reached  [pageSize / 64]uint64 // updated atomically
	followed [pageSize / 64]uint64 // updated by one goroutine
}

// Memory limits. A long chain of objects passes through the queue one at a time. A broad tree
// overflows it, but then sweeping the bitmaps is cheap.
const (
	maxQueue  = 1 << 15
	MarkBatch = 1 << 15 // MarkBatch is the most objects that Next returns.
)

// NewMarks returns marks for the objects of x, with none of them marked.
func NewMarks(x *Index) *Marks {
	m := new(Marks)
	for key, p := range x.pages.all {
		m.pages.add(key, &markPage{present: p.present})
	}
	for oid := range x.sparse.all() {
		p := m.pages.get(uint64(oid) >> pageBits)
		if p == nil {
			p = new(markPage)
			m.pages.add(uint64(oid)>>pageBits, p)
		}
		p.present[uint8(oid)/64] |= 1 << (uint8(oid) % 64)
	}
	m.keys = make([]uint64, 0, m.pages.count)
	for key := range m.pages.all {
		m.keys = append(m.keys, key)
	}
	slices.Sort(m.keys)
	return m
}

// Has reports whether oid is marked.
func (m *Marks) Has(oid storage.OID) bool {
	p := m.pages.get(uint64(oid) >> pageBits)
	return p != nil && p.reached[uint8(oid)/64]&(1<<(uint8(oid)%64)) != 0
}

// Lacks reports whether the index has oid, and it is not marked.
func (m *Marks) Lacks(oid storage.OID) bool {
	p, word := m.pages.get(uint64(oid)>>pageBits), uint8(oid)/64
	return p != nil && p.present[word]&^p.reached[word]&(1<<(uint8(oid)%64)) != 0
}

// Followed reports whether Next has returned oid, or SetFollowed was called for it. Like SetFollowed
// and Unfollow, it requires an object of the index.
func (m *Marks) Followed(oid storage.OID) bool {
	return m.pages.get(uint64(oid) >> pageBits).followed[uint8(oid)/64]&(1<<(uint8(oid)%64)) != 0
}

// SetFollowed keeps Next from returning oid, even if it is marked later.
func (m *Marks) SetFollowed(oid storage.OID) {
	m.pages.get(uint64(oid) >> pageBits).followed[uint8(oid)/64] |= 1 << (uint8(oid) % 64)
}

// Unfollow makes Next return oid again.
func (m *Marks) Unfollow(oid storage.OID) {
	m.pages.get(uint64(oid) >> pageBits).followed[uint8(oid)/64] &^= 1 << (uint8(oid) % 64)
	m.overflow = true
}

// Add marks oid, if the index has it.
func (m *Marks) Add(oid storage.OID) {
	v := Marker{marks: m}
	v.Mark(oid)
	m.Merge(&v)
}

// AddAllBut marks all objects except garbage, without queuing them.
func (m *Marks) AddAllBut(garbage []storage.OID) {
	for _, p := range m.pages.all {
		p.reached = p.present
	}
	for _, oid := range garbage {
		if p := m.pages.get(uint64(oid) >> pageBits); p != nil {
			p.reached[uint8(oid)/64] &^= 1 << (uint8(oid) % 64)
		}
	}
}

// Unmarked returns the objects that are neither marked nor in spare, in order.
func (m *Marks) Unmarked(spare map[storage.OID]bool) (oids []storage.OID) {
	n := 0
	for _, p := range m.pages.all {
		for word, present := range p.present {
			n += bits.OnesCount64(present &^ p.reached[word])
		}
	}
	if n > len(spare) {
		oids = make([]storage.OID, 0, n) // growing would allocate five times as much
	}
	for _, key := range m.keys {
		p := m.pages.get(key)
		for word, present := range p.present {
			for left := present &^ p.reached[word]; left != 0; left &= left - 1 {
				oid := storage.OID(key<<pageBits | uint64(word*64+bits.TrailingZeros64(left)))
				if !spare[oid] {
					oids = append(oids, oid)
				}
			}
		}
	}
	return oids
}

// Merge queues the objects that v has marked, and resets v.
func (m *Marks) Merge(v *Marker) {
	room := maxQueue - len(m.queue)
	if len(v.queue) > room || v.overflow {
		m.overflow = true
	}
	m.queue = append(m.queue, v.queue[:min(room, len(v.queue))]...)
	m.count += v.marked
	v.queue, v.overflow, v.marked = v.queue[:0], false, 0
}

// Next appends up to MarkBatch marked objects that it has not returned before, with their positions
// in x.
func (m *Marks) Next(batch []Entry, x *Index) []Entry {
	if len(m.queue) == 0 && m.overflow {
		m.sweep()
	}
	n := max(0, len(m.queue)-MarkBatch)
	for _, oid := range m.queue[n:] {
		p, bit := m.pages.get(uint64(oid)>>pageBits), uint64(1)<<(uint8(oid)%64)
		if p.followed[uint8(oid)/64]&bit != 0 {
			continue // already found by a sweep
		}
		p.followed[uint8(oid)/64] |= bit
		batch = append(batch, Entry{oid, x.Get(oid)})
	}
	m.queue = m.queue[:n]
	return batch
}

// sweep refills the queue from the bitmaps.
func (m *Marks) sweep() {
	m.overflow = false
	for range m.keys {
		key := m.keys[m.swept]
		p := m.pages.get(key)
		for word, reached := range p.reached {
			for left := reached &^ p.followed[word]; left != 0; left &= left - 1 {
				if len(m.queue) == maxQueue {
					m.overflow = true
					return
				}
				m.queue = append(m.queue, storage.OID(key<<pageBits|uint64(word*64+bits.TrailingZeros64(left))))
			}
		}
		m.swept = (m.swept + 1) % len(m.keys)
	}
}

// Len returns the number of objects that Add and Merge have marked.
func (m *Marks) Len() int { return m.count }

// Pending reports whether Next may have more objects to return.
func (m *Marks) Pending() bool { return len(m.queue) > 0 || m.overflow }

// CloneFollowed returns a copy of m in which all marked objects count as followed.
func (m *Marks) CloneFollowed() *Marks {
	c := &Marks{keys: m.keys, count: m.count}
	for key, p := range m.pages.all {
		c.pages.add(key, &markPage{present: p.present, reached: p.reached, followed: p.reached})
	}
	return c
}

// AddLeaf marks oid, if the index has it, and keeps Next from returning it.
func (m *Marks) AddLeaf(oid storage.OID) {
	if p := m.pages.get(uint64(oid) >> pageBits); p != nil {
		word, bit := uint8(oid)/64, uint64(1)<<(uint8(oid)%64)&p.present[uint8(oid)/64]
		p.reached[word] |= bit
		p.followed[word] |= bit
	}
}

// AddedSince returns, in order, the objects that are marked or in also, but are not marked in
// earlier, which is an older copy of m.
func (m *Marks) AddedSince(earlier *Marks, also map[storage.OID]bool) []storage.OID {
	more := &Marks{keys: m.keys}
	for key, p := range m.pages.all {
		e := &markPage{reached: earlier.pages.get(key).reached}
		for word := range p.present { // Unmarked returns what is present and not reached
			e.present[word] = p.reached[word] &^ e.reached[word]
		}
		more.pages.add(key, e)
	}
	for oid := range also {
		if p := m.pages.get(uint64(oid) >> pageBits); p != nil && !earlier.Has(oid) {
			more.pages.get(uint64(oid) >> pageBits).present[uint8(oid)/64] |= 1 << (uint8(oid) % 64) & p.present[uint8(oid)/64]
		}
	}
	return more.Unmarked(nil)
}

// Retain removes the objects that are not marked in m.
func (x *Index) Retain(m *Marks) {
	x.count = 0
	for key, p := range x.pages.all {
		reached, kept, rank := m.pages.get(key).reached, 0, 0
		for word, present := range p.present {
			for ; present != 0; present &= present - 1 {
				if reached[word]&present&-present != 0 {
					copy(p.packed[kept*posBytes:][:posBytes], p.packed[rank*posBytes:])
					kept++
				}
				rank++
			}
			p.present[word] &= reached[word]
		}
		p.packed = p.packed[:kept*posBytes]
		x.count += kept
	}
	x.count += x.sparse.filter(m.Has)
}

// Marker marks objects on behalf of one goroutine. Several markers may work on the same Marks
// concurrently; [Marks.Merge] collects their results afterwards.
type Marker struct {
	marks    *Marks
	queue    []storage.OID
	overflow bool
	marked   int
	// near is the page of the last object, because references often go to adjacent oids.
	near    *markPage
	nearKey uint64
}

// Marker returns a new marker for m.
func (m *Marks) Marker() *Marker { return &Marker{marks: m} }

// Mark marks oid as reachable, if the index has it.
func (v *Marker) Mark(oid storage.OID) {
	key := uint64(oid) >> pageBits
	if v.near == nil || v.nearKey != key {
		p := v.marks.pages.get(key)
		if p == nil {
			return // dangling, or created after the pack time
		}
		v.near, v.nearKey = p, key
	}
	word, bit := uint8(oid)/64, uint64(1)<<(uint8(oid)%64)
	if v.near.present[word]&bit == 0 || atomic.LoadUint64(&v.near.reached[word])&bit != 0 {
		return
	}
	if atomic.OrUint64(&v.near.reached[word], bit)&bit != 0 {
		return
	}
	v.marked++
	if len(v.queue) == maxQueue {
		v.overflow = true
		return
	}
	v.queue = append(v.queue, oid)
}
