// Package oidindex maps oids to record positions in a FileStorage. It provides the compact
// in-memory [Index], its file format, which is that of ZODB's fsIndex, and the [Marks] with which a
// pack tracks reachable objects.
package oidindex

import (
	"encoding/binary"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// Index maps oids to the positions of their current records. It needs about 6.5 bytes per object
// for dense oids, which are typical of ZODB, where a map would need six times as much. Isolated
// oids need 16 bytes. Concurrent reads are safe, but changes require exclusive access.
type Index struct {
	pages   pageTable[page] // keyed by oid / pageSize
	keys    []uint64        // keys of pages
	ordered bool            // whether keys are in ascending order
	sparse  sparse          // oids too isolated to justify a page
	count   int
	highest storage.OID // the highest oid ever set
	changes *changes    // nil unless a snapshot is active
}

const (
	pageBits = 8
	pageSize = 1 << pageBits
	minPage  = 8 // number of nearby oids that justifies a page
	posBytes = 6 // as in ZODB's fsIndex: files of up to 256 TiB
)

// MaxPos is the highest position that an index can hold.
const MaxPos = 1<<(8*posBytes) - 1

// page holds the positions for a range of pageSize oids, packed in oid order.
type page struct {
	present [pageSize / 64]uint64
	packed  []byte // posBytes each, big-endian
}

// New returns an empty index.
func New() *Index { return &Index{ordered: true} }

// Len returns the number of objects.
func (x *Index) Len() int { return x.count }

// Get returns the position of oid's record, or 0 if there is none.
func (x *Index) Get(oid storage.OID) int64 {
	p := x.pages.get(uint64(oid) >> pageBits)
	if p == nil {
		return x.sparse.get(oid)
	}
	rank, ok := p.rank(uint8(oid))
	if !ok {
		return 0
	}
	return getPos(p.packed[rank*posBytes:])
}

// Set sets the position of oid's record, which must be between 1 and MaxPos.
func (x *Index) Set(oid storage.OID, pos int64) {
	if x.changes != nil {
		x.changes.record(oid, x.Get(oid), pos)
	}
	x.highest = max(x.highest, oid)
	p := x.pages.get(uint64(oid) >> pageBits)
	if p == nil {
		added, ofPage := x.sparse.set(oid, pos)
		if added {
			x.count++
		}
		if ofPage >= minPage {
			p = new(page)
			if before := x.pages.get(uint64(oid)>>pageBits - 1); before != nil && len(before.packed) > pageSize/2*posBytes {
				p.packed = make([]byte, 0, pageSize*posBytes) // it will probably fill too, and growing would allocate twice as much
			}
			x.sparse.take(oid, p.set)
			x.addPage(uint64(oid)>>pageBits, p)
		}
		return
	}
	rank, ok := p.rank(uint8(oid))
	if !ok {
		p.insert(uint8(oid), rank)
		x.count++
	}
	putPos(p.packed[rank*posBytes:], pos)
}

// HighestGiven returns the highest oid ever set, ignoring those above storage.MaxGivenOID. It may
// sort the index.
func (x *Index) HighestGiven() (highest storage.OID) {
	if x.highest <= storage.MaxGivenOID {
		return x.highest
	}
	x.Sort()
	for e := range x.From(0) {
		if e.OID > storage.MaxGivenOID {
			break
		}
		highest = e.OID
	}
	return highest
}

func (x *Index) addPage(key uint64, p *page) {
	if n := len(x.keys); n > 0 && x.keys[n-1] > key {
		x.ordered = false
	}
	x.pages.add(key, p)
	x.keys = append(x.keys, key)
}

// set sets the position of oid, which belongs to the page.
func (p *page) set(oid storage.OID, pos int64) {
	rank, ok := p.rank(uint8(oid))
	if !ok {
		p.insert(uint8(oid), rank)
	}
	putPos(p.packed[rank*posBytes:], pos)
}

// addBucket adds one bucket of an index file. Its oids, base plus the 2-byte suffixes, must exceed
// all existing ones. It returns false if they are out of order, or if a position is not between
// lowest and highest.
func (x *Index) addBucket(base storage.OID, suffixes, positions []byte, lowest, highest int64) bool {
	n, last := len(suffixes)/suffixLen, -1
	for i := 0; i < n; {
		key, first := suffixes[i*suffixLen], i
		for ; i < n && suffixes[i*suffixLen] == key; i++ {
			pos := getPos(positions[i*posBytes:])
			at := int(key)<<8 | int(suffixes[i*suffixLen+1])
			if at <= last || pos < lowest || pos > highest {
				return false
			}
			last = at
		}
		if i-first < minPage {
			for j := first; j < i; j++ {
				oid := base | storage.OID(key)<<8 | storage.OID(suffixes[j*suffixLen+1])
				x.sparse.set(oid, getPos(positions[j*posBytes:]))
			}
			continue
		}
		p := new(page)
		for j := first; j < i; j++ {
			low := suffixes[j*suffixLen+1]
			p.present[low/64] |= 1 << (low % 64)
		}
		p.packed = append(make([]byte, 0, (i-first)*posBytes), positions[first*posBytes:i*posBytes]...)
		x.addPage(uint64(base)>>pageBits|uint64(key), p)
	}
	x.count += n
	x.highest = base | storage.OID(last)
	return true
}

// Remove removes oid.
func (x *Index) Remove(oid storage.OID) {
	if x.changes != nil {
		x.changes.lost = true // a snapshot finds only objects that still exist
	}
	p := x.pages.get(uint64(oid) >> pageBits)
	if p == nil {
		if x.sparse.remove(oid) {
			x.count--
		}
		return
	}
	if rank, ok := p.rank(uint8(oid)); ok {
		p.packed = slices.Delete(p.packed, rank*posBytes, (rank+1)*posBytes)
		p.present[uint8(oid)/64] &^= 1 << (uint8(oid) % 64)
		x.count--
	}
}

// Entry is an oid and the position of its record.
type Entry struct {
	OID storage.OID
	Pos int64
}

// Sorted reports whether From can be called without calling Sort first.
func (x *Index) Sorted() bool { return x.ordered }

// Sort prepares the index for From and Sample. It counts as a change.
func (x *Index) Sort() {
	if !x.ordered {
		slices.Sort(x.keys)
		x.ordered = true
	}
}

// From yields the entries with oid ≥ first in order. The index must be sorted.
func (x *Index) From(first storage.OID) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		at, _ := slices.BinarySearch(x.keys, uint64(first)>>pageBits)
		others := x.sparse.from(first)
		for _, key := range x.keys[at:] {
			for e, ok := others.next(key); ok; e, ok = others.next(key) {
				if !yield(e) {
					return
				}
			}
			p, rank := x.pages.get(key), 0
			for word, present := range p.present {
				for ; present != 0; present &= present - 1 {
					oid := storage.OID(key<<pageBits | uint64(word*64+bits.TrailingZeros64(present)))
					if oid >= first && !yield(Entry{oid, getPos(p.packed[rank*posBytes:])}) {
						return
					}
					rank++
				}
			}
		}
		for e, ok := others.next(math.MaxUint64); ok; e, ok = others.next(math.MaxUint64) {
			if !yield(e) {
				return
			}
		}
	}
}

// Sample yields about n entries, spread evenly over the oids, or all entries of a small index. The
// index must be sorted.
func (x *Index) Sample(n int) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		spans := len(x.keys) + len(x.sparse.firsts)
		each := max(1, n/max(1, spans))
		for i := 0; i < spans; i += max(1, spans/n) {
			var page uint64
			if i < len(x.keys) {
				page = x.keys[i]
			} else {
				page = x.sparse.firsts[i-len(x.keys)]
			}
			left := each
			for e := range x.From(storage.OID(page << pageBits)) {
				if left == 0 {
					break
				}
				left--
				if !yield(e) {
					return
				}
			}
		}
	}
}

// rank returns the number of oids in the page before low, and whether low is present.
func (p *page) rank(low uint8) (int, bool) {
	if len(p.packed) == pageSize*posBytes {
		return int(low), true
	}
	word, bit := int(low/64), low%64
	rank := bits.OnesCount64(p.present[word] & (1<<bit - 1))
	for i := range word {
		rank += bits.OnesCount64(p.present[i])
	}
	return rank, p.present[word]&(1<<bit) != 0
}

// insert makes room for low at its rank.
func (p *page) insert(low uint8, rank int) {
	p.present[low/64] |= 1 << (low % 64)
	n := len(p.packed)
	if n == cap(p.packed) {
		// Doubling from 8 entries ends at exactly pageSize: no slack in a full page.
		grown := make([]byte, n, max(2*n, 8*posBytes))
		copy(grown, p.packed)
		p.packed = grown
	}
	p.packed = p.packed[:n+posBytes]
	if rank*posBytes < n {
		copy(p.packed[(rank+1)*posBytes:], p.packed[rank*posBytes:n])
	}
}

func getPos(b []byte) int64 {
	_ = b[5]
	return int64(binary.BigEndian.Uint16(b))<<32 | int64(binary.BigEndian.Uint32(b[2:]))
}

func putPos(b []byte, pos int64) {
	_ = b[5]
	binary.BigEndian.PutUint16(b, uint16(pos>>32))
	binary.BigEndian.PutUint32(b[2:], uint32(pos))
}
