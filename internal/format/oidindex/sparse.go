package oidindex

import (
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/zeoraid/raidstorage/storage"
)

// sparse holds the positions of isolated oids in oid order. It needs about 16 bytes per oid, where
// a separate page would need 150. All oids of one page are in the same chunk.
type sparse struct {
	firsts []uint64 // first page of each chunk; firsts[0] is 0
	chunks [][]byte // sparseEntry bytes per oid: oid and position, big-endian
}

const (
	sparseEntry = 8 + posBytes
	// chunkEntries bounds the entries that an insertion moves. A chunk exceeds it by at most
	// minPage.
	chunkEntries = 512
)

func sparseOID(chunk []byte, i int) storage.OID {
	return storage.OID(binary.BigEndian.Uint64(chunk[i*sparseEntry:]))
}

func sparsePos(chunk []byte, i int) int64 { return getPos(chunk[i*sparseEntry+8:]) }

// find returns the chunk and index at which oid is or would be, and whether it is present.
func (s *sparse) find(oid storage.OID) (c, i int, ok bool) {
	if len(s.chunks) == 0 {
		return 0, 0, false
	}
	page := uint64(oid) >> pageBits
	c, ok = slices.BinarySearch(s.firsts, page)
	if !ok {
		c--
	}
	chunk := s.chunks[c]
	n := len(chunk) / sparseEntry
	i = sort.Search(n, func(i int) bool { return sparseOID(chunk, i) >= oid })
	return c, i, i < n && sparseOID(chunk, i) == oid
}

func (s *sparse) get(oid storage.OID) int64 {
	if c, i, ok := s.find(oid); ok {
		return sparsePos(s.chunks[c], i)
	}
	return 0
}

// set sets the position of oid. It returns whether oid is new, and the number of oids in its page.
func (s *sparse) set(oid storage.OID, pos int64) (added bool, ofPage int) {
	if len(s.chunks) == 0 {
		s.firsts, s.chunks = []uint64{0}, [][]byte{nil}
	}
	c, i, ok := s.find(oid)
	if !ok {
		c, i = s.insert(c, i, oid)
	}
	putPos(s.chunks[c][i*sparseEntry+8:], pos)
	from, to := s.page(c, i)
	return !ok, to - from
}

// page returns the half-open range of the entries of chunk c that share the page of entry i.
func (s *sparse) page(c, i int) (from, to int) {
	chunk := s.chunks[c]
	n, page := len(chunk)/sparseEntry, sparseOID(chunk, i)>>pageBits
	for from = i; from > 0 && sparseOID(chunk, from-1)>>pageBits == page; from-- {
	}
	for to = i + 1; to < n && sparseOID(chunk, to)>>pageBits == page; to++ {
	}
	return from, to
}

// insert inserts oid at entry i of chunk c, and returns its location after a possible split.
func (s *sparse) insert(c, i int, oid storage.OID) (int, int) {
	if n := len(s.chunks[c]) / sparseEntry; n >= chunkEntries {
		at := s.boundary(c, i, oid)
		if at > 0 {
			s.split(c, at, oid)
			if uint64(oid)>>pageBits >= s.firsts[c+1] {
				c, i = c+1, i-at
			}
		}
	}
	old := s.chunks[c]
	chunk, at := old, i*sparseEntry
	if cap(old)-len(old) < sparseEntry {
		// Leave little slack, because there may be many chunks.
		chunk = append(make([]byte, 0, len(old)+max(len(old)/8, 2*sparseEntry)), old[:at]...)
	}
	chunk = chunk[:len(old)+sparseEntry]
	copy(chunk[at+sparseEntry:], old[at:])
	binary.BigEndian.PutUint64(chunk[at:], uint64(oid))
	s.chunks[c] = chunk
	return c, i
}

// boundary returns the page boundary at which a full chunk is split to insert oid at i: the middle,
// or the end if oid belongs to a later page. The result 0 means that there is none.
func (s *sparse) boundary(c, i int, oid storage.OID) int {
	chunk := s.chunks[c]
	n := len(chunk) / sparseEntry
	if i == n && sparseOID(chunk, n-1)>>pageBits != oid>>pageBits {
		return n // the usual case for ascending oids
	}
	from, _ := s.page(c, n/2)
	return from
}

// split moves the entries of chunk c, starting with entry at, to a new chunk after it. If there are
// none, oid will be the new chunk's first entry.
func (s *sparse) split(c, at int, oid storage.OID) {
	chunk := s.chunks[c]
	if at < len(chunk)/sparseEntry {
		oid = sparseOID(chunk, at)
	}
	s.firsts = slices.Insert(s.firsts, c+1, uint64(oid)>>pageBits)
	s.chunks = slices.Insert(s.chunks, c+1, slices.Clone(chunk[at*sparseEntry:]))
	s.chunks[c] = slices.Clone(chunk[:at*sparseEntry])
}

// take removes and yields the entries of the page of oid, which must be present.
func (s *sparse) take(oid storage.OID, yield func(storage.OID, int64)) {
	c, i, _ := s.find(oid)
	from, to := s.page(c, i)
	for i := from; i < to; i++ {
		yield(sparseOID(s.chunks[c], i), sparsePos(s.chunks[c], i))
	}
	s.chunks[c] = slices.Delete(s.chunks[c], from*sparseEntry, to*sparseEntry)
}

// remove removes oid and reports whether it was present.
func (s *sparse) remove(oid storage.OID) bool {
	c, i, ok := s.find(oid)
	if ok {
		s.chunks[c] = slices.Delete(s.chunks[c], i*sparseEntry, (i+1)*sparseEntry)
	}
	return ok
}

// all yields the oids in order.
func (s *sparse) all() iter.Seq[storage.OID] {
	return func(yield func(storage.OID) bool) {
		for _, chunk := range s.chunks {
			for i := range len(chunk) / sparseEntry {
				if !yield(sparseOID(chunk, i)) {
					return
				}
			}
		}
	}
}

// filter removes the oids for which keep returns false, and returns the number of remaining ones.
func (s *sparse) filter(keep func(storage.OID) bool) (n int) {
	for c, chunk := range s.chunks {
		kept := 0
		for i := range len(chunk) / sparseEntry {
			if keep(sparseOID(chunk, i)) {
				copy(chunk[kept*sparseEntry:][:sparseEntry], chunk[i*sparseEntry:])
				kept++
			}
		}
		s.chunks[c] = chunk[:kept*sparseEntry]
		n += kept
	}
	return n
}

// sparseCursor iterates over the entries in order.
type sparseCursor struct {
	s    *sparse
	c, i int
}

// from returns a cursor at the first entry with oid ≥ first.
func (s *sparse) from(first storage.OID) sparseCursor {
	c, i, _ := s.find(first)
	return sparseCursor{s, c, i}
}

// next returns the next entry and advances, provided that the entry's page is before limit.
func (k *sparseCursor) next(limit uint64) (Entry, bool) {
	for k.c < len(k.s.chunks) && k.i*sparseEntry >= len(k.s.chunks[k.c]) {
		k.c, k.i = k.c+1, 0
	}
	if k.c == len(k.s.chunks) {
		return Entry{}, false
	}
	chunk := k.s.chunks[k.c]
	e := Entry{sparseOID(chunk, k.i), sparsePos(chunk, k.i)}
	if uint64(e.OID)>>pageBits >= limit {
		return Entry{}, false
	}
	k.i++
	return e, true
}
