package recordcache

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// loadRange loads n objects from first on as a backend does, and returns the number of hits.
func loadRange(c *Cache, first, n storage.OID, size int) (hits int) {
	rev := storage.Revision{Data: make([]byte, size), Serial: 1}
	for oid := first; oid < first+n; oid++ {
		if _, ok := c.Get(oid, Origin(oid+1), storage.MaxTID); ok {
			hits++
		} else {
			c.Offer(oid, Origin(oid+1), rev)
		}
	}
	return hits
}

func TestScansEvictNoHotRecords(t *testing.T) {
	const hot = 1000
	c := New(1 << 20)
	for range 3 {
		loadRange(c, 0, hot, 200)
	}
	for range 3 {
		loadRange(c, hot, 50*hot, 200)
		if hits := loadRange(c, 0, hot, 200); hits != hot {
			t.Fatalf("%d of %d hot records are left after a scan", hits, hot)
		}
	}
}

func TestAFullCacheAdoptsNewHotRecords(t *testing.T) {
	const hot = 2000
	c := New(1 << 20)
	for first := storage.OID(0); first < 4*hot; first += hot {
		for range 20 {
			loadRange(c, first, hot, 200)
		}
		if hits := loadRange(c, first, hot, 200); hits < hot*95/100 {
			t.Fatalf("%d of %d hot records from %v on are cached", hits, hot, first)
		}
	}
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestRewritesDoNotGrowTheCache(t *testing.T) {
	before, c := liveHeap(), New(0)
	rev := storage.Revision{Data: make([]byte, 1000)}
	for rev.Serial = 1; rev.Serial < 20_000; rev.Serial++ {
		c.Offer(storage.OID(rev.Serial%50), Origin(rev.Serial), rev)
	}
	if used := liveHeap() - before; used > 1<<20 {
		t.Errorf("%d bytes are in use for 50 kB of records", used)
	}
	runtime.KeepAlive(c)
}

func TestObjectsWithOneHashAreNotConfused(t *testing.T) {
	c, seen := New(1<<20), make(map[uint32]storage.OID)
	for oid := storage.OID(1); ; oid++ {
		_, hash := c.shardOf(oid)
		other, collides := seen[hash]
		if seen[hash] = oid; !collides {
			continue
		}
		c.Offer(other, 1, storage.Revision{Data: []byte("other"), Serial: 1})
		if rev, ok := c.Get(oid, 1, storage.MaxTID); ok {
			t.Errorf("got %q", rev.Data)
		}
		return
	}
}

func TestConcurrentHitsMatchTheirOrigins(t *testing.T) {
	for _, limit := range []int64{1, 700, 20_000, 200_000} {
		c := New(limit)
		var all sync.WaitGroup
		for seed := range uint64(4) {
			all.Go(func() {
				rng := rand.New(rand.NewPCG(seed, 1))
				for range 10_000 {
					oid, origin := storage.OID(rng.IntN(1+rng.IntN(1000))), Origin(1+rng.IntN(8))
					data := bytes.Repeat([]byte{byte(oid), byte(origin / 6)}, 1+int(oid)*7%400)
					want := storage.Revision{Data: data, Serial: storage.TID(1 + origin/8)}
					got, ok := c.Get(oid, origin, storage.MaxTID)
					if !ok {
						c.Offer(oid, origin, want)
					} else if got.Serial != want.Serial || !bytes.Equal(got.Data, data) {
						t.Errorf("limit %d: object %v from origin %d is %v", limit, oid, origin, got)
						return
					}
					clear(got.Data)
					clear(data)
				}
			})
		}
		all.Wait()
	}
}
