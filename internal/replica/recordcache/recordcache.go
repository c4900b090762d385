// Package recordcache keeps the current records of a mirror's files in memory.
//
// Nothing is ever invalidated. A record is returned only for an [Origin] from which exactly that record
// was read, and a backend finds the origin in its own index for each load (rule R8). Backends that have
// read the same record share one copy, but none is answered with what only another has read.
//
// Records can fill about three quarters of the limit. A cached record is served even if its disk has since failed.
package recordcache

import (
	"bytes"
	"cmp"
	"math"
	"math/bits"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	// DefaultBytes is the default limit of a cache.
	DefaultBytes = 64 << 20
	// shardBytes is the least memory of a shard, unless it is the only one. It bounds the work under a lock.
	shardBytes = 1 << 20
	// maxBytes bounds the number of shards.
	maxBytes = min(64<<30, math.MaxInt/2)
)

// Origin identifies a record in one state of one file. It is the sum of the record's position and a random
// stamp, which the file renews whenever the data at a position may have changed.
type Origin uint64

// Cache holds at most one record for each object. It is safe for concurrent use.
type Cache struct{ shards []shard }

// New returns a cache that grows to at most limit bytes, including its index. A limit of 0 selects the
// default. If it is negative, the result is nil.
func New(limit int64) *Cache {
	if limit < 0 {
		return nil
	}
	size := int(min(cmp.Or(limit, DefaultBytes), maxBytes))
	c := &Cache{make([]shard, max(1, size/shardBytes))}
	for i := range c.shards {
		c.shards[i].setLimit(size / len(c.shards))
	}
	return c
}

// shardOf returns the shard of oid, and a hash of oid within that shard.
func (c *Cache) shardOf(oid storage.OID) (*shard, uint32) {
	hash := hashOf(oid)
	i, _ := bits.Mul64(hash, uint64(len(c.shards)))
	return &c.shards[i], uint32(hash)
}

// hashOf mixes the bits of oid. The low half of the result is never 0.
func hashOf(oid storage.OID) uint64 {
	const goldenRatio = 0x9e3779b97f4a7c15
	h := uint64(oid)
	for range 2 {
		h *= goldenRatio
		h ^= h >> 32
	}
	return h | 1<<31
}

// Get returns a copy of the record of oid that was read from origin, if it was written before the given tid.
func (c *Cache) Get(oid storage.OID, origin Origin, before storage.TID) (storage.Revision, bool) {
	return c.get(oid, origin, before, false)
}

// GetShared is like Get, but may give the same copy to other callers of GetShared, so none may modify it. That saves most of
// the cost of a large record that is read again and again, such as an inner node of a tree. The cache retains such
// copies in up to a sixteenth more than its limit.
func (c *Cache) GetShared(oid storage.OID, origin Origin, before storage.TID) (storage.Revision, bool) {
	return c.get(oid, origin, before, true)
}

func (c *Cache) get(oid storage.OID, origin Origin, before storage.TID, shares bool) (storage.Revision, bool) {
	s, hash := c.shardOf(oid)
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.find(hash)
	if e == nil || e.oid() != oid || !e.hasOrigin(origin) || e.serial() >= before {
		return storage.Revision{}, false
	}
	e.countUse()
	if shares && len(e) >= minShared {
		return storage.Revision{Data: s.sharedCopy(hash, e), Serial: e.serial()}, true
	}
	return storage.Revision{Data: e.copyData(), Serial: e.serial()}, true
}

// Offer lets the cache copy rev, the current revision of oid, which was just read from origin.
func (c *Cache) Offer(oid storage.OID, origin Origin, rev storage.Revision) {
	s, hash := c.shardOf(oid)
	size := headerLen + len(rev.Data)
	if size > s.slack() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	var uses byte
	if old := s.find(hash); old != nil {
		old.countUse()
		if old.oid() == oid && old.serial() == rev.Serial && bytes.Equal(old.data(), rev.Data) {
			old.addOrigin(origin)
			return
		}
		uses = old[usesAt]
		s.remove(old)
	} else if !s.fits(size) && !s.missedRecently(hash) {
		return // so a scan evicts nothing
	}
	if s.makeGap(size) {
		s.insert(hash, size).set(oid, origin, rev, uses)
	}
}
