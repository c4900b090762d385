package recordcache

import (
	"encoding/binary"
	"math/rand/v2"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// shard stores its entries in one buffer without pointers, so the garbage collector neither traces nor frees
// them. It evicts by the CLOCK algorithm, and the hand also compacts the buffer:
//
//	buf: | newer entries | gap | older entries |
//	                     ^gap  ^hand
type shard struct {
	maxBuffer, maxEntries int

	mu        sync.Mutex // guards the fields below
	index     index
	buf       []byte
	gap, hand int
	live      int      // bytes of the entries in index
	missed    []uint32 // hashes of objects that were recently refused

	shared      map[uint32][]byte // copies of the data of some entries in index, by hash
	sharedBytes int
}

const (
	// bytesPerEntry is the part of the limit that allows one more entry. Of that, indexBytes are set aside for
	// index and missed.
	bytesPerEntry = 256
	indexBytes    = 32
	// minShared is the size of the smallest entry whose copy is worth keeping.
	minShared = 1 << 10
)

func (s *shard) setLimit(limit int) {
	s.maxEntries = limit / bytesPerEntry
	s.maxBuffer = limit - s.maxEntries*indexBytes
}

// slack is the space that live entries leave free, so that compaction is rare. No entry is larger.
func (s *shard) slack() int { return s.maxBuffer / 8 }

// fits reports whether an entry can be added without evicting another.
func (s *shard) fits(size int) bool {
	return s.live+size <= s.maxBuffer-s.slack() && s.index.count < s.maxEntries
}

// missedRecently notes a miss of an object, and reports whether there was an earlier one. It remembers about
// as many objects as the shard holds: one that returns later would have been evicted anyway.
func (s *shard) missedRecently(hash uint32) bool {
	if n := s.index.count; len(s.missed) <= n/2 || len(s.missed) > 2*n {
		s.missed = make([]uint32, n+1)
	}
	slot := &s.missed[hash%uint32(len(s.missed))]
	if *slot == hash {
		return true
	}
	if rand.N(2) == 0 { // or two objects that alternate would keep each other out
		*slot = hash
	}
	return false
}

// find returns the entry with that hash, which may be that of another object, or nil.
func (s *shard) find(hash uint32) entry {
	at, ok := s.index.get(hash)
	if !ok {
		return nil
	}
	return entryAt(s.buf[at:])
}

// sharedCopy returns a copy of the data of e, which it keeps for the next call. When the copies fill half of the
// slack, it forgets them all.
func (s *shard) sharedCopy(hash uint32, e entry) []byte {
	if data, ok := s.shared[hash]; ok {
		return data
	}
	data, limit := e.copyData(), s.slack()/2
	if len(data) > limit/4 { // it would displace too many
		return data
	}
	if s.shared == nil || s.sharedBytes+len(data) > limit {
		s.shared, s.sharedBytes = make(map[uint32][]byte), 0
	}
	s.shared[hash] = data
	s.sharedBytes += len(data)
	return data
}

// remove leaves the space of e for the hand to collect.
func (s *shard) remove(e entry) {
	hash := e.hash()
	s.index.delete(hash)
	s.sharedBytes -= len(s.shared[hash])
	delete(s.shared, hash)
	s.live -= len(e)
	e[removedAt] = 1
}

// insert returns the space for a new entry. makeGap must have succeeded.
func (s *shard) insert(hash uint32, size int) entry {
	s.live += size
	return s.place(hash, size)
}

// place assigns the start of the gap to hash.
func (s *shard) place(hash uint32, size int) entry {
	s.index.set(hash, uint32(s.gap))
	s.gap += size
	return s.buf[s.gap-size : s.gap]
}

// makeGap makes space for an entry. It gives up after ageing a few used entries, so that one miss never makes them all cold.
func (s *shard) makeGap(size int) bool {
	const maxSpared = 4
	spared := 0
	for !s.fits(size) || s.hand-s.gap < size {
		if s.hand == len(s.buf) {
			s.extendOrWrap(size)
			continue
		}
		e := entryAt(s.buf[s.hand:])
		s.hand += len(e)
		switch {
		case e[removedAt] != 0:
		case s.fits(size):
			copy(s.place(e.hash(), len(e)), e)
		case e[usesAt] == 0:
			s.remove(e)
		default:
			e[usesAt]--
			copy(s.place(e.hash(), len(e)), e)
			if spared++; spared == maxSpared {
				return false
			}
		}
	}
	return true
}

// extendOrWrap widens a gap at the end of the buffer to size, or else moves the hand to the start.
func (s *shard) extendOrWrap(size int) {
	end := s.gap + size
	mostlyRemoved := s.live < s.gap/2
	if !s.fits(size) || end > s.maxBuffer || mostlyRemoved {
		s.buf, s.gap, s.hand = s.buf[:s.gap], 0, 0
		return
	}
	if end > cap(s.buf) {
		s.buf = append(make([]byte, 0, min(2*end, s.maxBuffer)), s.buf[:s.gap]...)
	}
	s.buf, s.hand = s.buf[:end], end
}

// entry is a header, followed by the data of a record.
type entry []byte

const (
	oidAt     = 0
	serialAt  = 8
	sizeAt    = 16
	usesAt    = 20 // the number of times that the hand will spare the entry
	removedAt = 21
	originsAt = 24 // unused ones are 0
	headerLen = originsAt + 8*maxOrigins

	maxOrigins = 4
	maxUses    = 3
)

func entryAt(b []byte) entry { return b[:binary.LittleEndian.Uint32(b[sizeAt:])] }

func (e entry) word(at int) uint64       { return binary.LittleEndian.Uint64(e[at:]) }
func (e entry) setWord(at int, w uint64) { binary.LittleEndian.PutUint64(e[at:], w) }

func (e entry) oid() storage.OID    { return storage.OID(e.word(oidAt)) }
func (e entry) hash() uint32        { return uint32(hashOf(e.oid())) }
func (e entry) serial() storage.TID { return storage.TID(e.word(serialAt)) }
func (e entry) data() []byte        { return e[headerLen:] }

func (e entry) copyData() []byte {
	cached := e.data()
	data := make([]byte, len(cached))
	copy(data, cached)
	return data
}

func (e entry) set(oid storage.OID, origin Origin, rev storage.Revision, uses byte) {
	clear(e[:headerLen])
	e.setWord(oidAt, uint64(oid))
	e.setWord(serialAt, uint64(rev.Serial))
	e.setWord(originsAt, uint64(origin))
	binary.LittleEndian.PutUint32(e[sizeAt:], uint32(len(e)))
	e[usesAt] = uses
	copy(e.data(), rev.Data)
}

func (e entry) countUse() {
	if e[usesAt] < maxUses {
		e[usesAt]++
	}
}

func (e entry) hasOrigin(origin Origin) bool {
	for at := originsAt; at < headerLen; at += 8 {
		if Origin(e.word(at)) == origin {
			return true
		}
	}
	return false
}

// addOrigin replaces the oldest origin.
func (e entry) addOrigin(origin Origin) {
	copy(e[originsAt+8:headerLen], e[originsAt:])
	e.setWord(originsAt, uint64(origin))
}
