package histories_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// BenchmarkPackWithASibling packs a mirror of two files twice, next to a database of the same size. It
// reports the time, the peak heap and the longest commit of each pack, also as ratios to a pack that
// ignores the sibling. RAIDSTORAGE_OBJECTS is the number of objects in both databases, of which a tenth is
// garbage. The temporary directory needs about 600 bytes for each.
//
//	RAIDSTORAGE_OBJECTS=10000000 go test -run '^$' -bench PackWithASibling -benchtime 1x -timeout 1h ./tests/histories
func BenchmarkPackWithASibling(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(100))
	n := storage.OID(seeded.Number(b, "RAIDSTORAGE_OBJECTS", 100_000) / 2)
	toGarbage := func(oid storage.OID) storage.OID { return n - 1 - oid%(n/10) }
	main := filepath.Join(b.TempDir(), "Data.fs")
	times := generateDatabase(b, main, n, toGarbage)
	var alone [2]packCost
	for _, c := range []struct {
		name    string
		foreign func(storage.OID) storage.OID // of the sibling
		keeps   bool
	}{
		{name: "alone"},
		{name: "unrelated"},
		{name: "refers to the root", foreign: func(storage.OID) storage.OID { return 0 }},
		{name: "refers to garbage", foreign: toGarbage, keeps: true},
	} {
		b.Run(c.name, func(b *testing.B) {
			var sum [2]packCost
			for range b.N {
				m, closeAll := openWithSibling(b, main, n, c.foreign, c.name != "alone")
				for i, through := range times {
					sum[i].add(measurePack(b, m, through), b.N)
				}
				_, err := m.LoadBefore(b.Context(), toGarbage(0), storage.MaxTID)
				if _, removed := errors.AsType[*storage.NotFoundError](err); removed == c.keeps {
					b.Fatalf("loading garbage after the packs: %v", err)
				}
				closeAll()
			}
			if c.name == "alone" {
				alone = sum
			}
			b.ReportMetric(0, "ns/op")
			sum[0].report(b, "1st", alone[0])
			sum[1].report(b, "2nd", alone[1])
		})
	}
}

// generateDatabase writes a tree followed by garbage, n objects in all. Every hundredth object also refers
// to the other database, unless foreign is nil. It returns two pack times, each of which removes half of
// the garbage.
func generateDatabase(b *testing.B, path string, n storage.OID, foreign func(storage.OID) storage.OID) (times [2]storage.TID) {
	const fanOut = 30
	s, err := filestorage.Open(b.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
	mustSucceed(b, err)
	live, batch, names := n-n/10, min(n/100, 10_000), []string{"own", "other"}
	for from := storage.OID(0); from < n; from += batch {
		objects := make(map[storage.OID]string, batch)
		for oid := from; oid < min(from+batch, n); oid++ {
			var refs []dbRef
			for child := fanOut*oid + 1; child <= fanOut*oid+fanOut && child < live; child++ {
				refs = append(refs, dbRef{to: dbObject{0, child}})
			}
			if foreign != nil && oid%100 == 0 {
				refs = append(refs, dbRef{to: dbObject{1, foreign(oid)}})
			}
			objects[oid] = dbPickle("an object", 0, names, refs)
		}
		if times[1] = storagetest.Commit(b, s, objects); from < n-n/20 {
			times[0] = times[1]
		}
	}
	mustSucceed(b, s.Close())
	return times
}

// openWithSibling opens a mirror of two copies of main, and a new sibling. The sibling is open even if it
// is not joined, so that its index is always part of the heap.
func openWithSibling(b *testing.B, main string, n storage.OID, foreign func(storage.OID) storage.OID, joined bool) (m *raidstorage.Mirror, closeAll func()) {
	dir, set, ends := b.TempDir(), siblings.NewSet(), points.Point{}
	storages := map[string]storage.Storage{}
	open := func(name string, files ...string) *raidstorage.Mirror {
		cfg := raidstorage.Config{Name: name, Membership: new(raidstorage.MemoryRegister)}
		if joined {
			siblings.Configure(&cfg, set.Of(name))
		}
		for _, file := range files {
			cfg.Backends = append(cfg.Backends, filestorage.Backend(file, filepath.Join(dir, file), filestorage.Options{PackDropOld: true}))
		}
		m, err := raidstorage.Open(b.Context(), cfg)
		mustSucceed(b, err)
		storages[name] = m
		ends[name], err = m.LastTID(b.Context())
		mustSucceed(b, err)
		return m
	}
	generateDatabase(b, filepath.Join(dir, "sibling"), n, foreign)
	for _, file := range []string{"one", "two", "one.index", "two.index"} {
		copyDurably(b, main+filepath.Ext(file), filepath.Join(dir, file))
	}
	m, sibling := open("main", "one", "two"), open("sibling", "sibling")
	tracker := points.New(ends, false)
	for name, s := range storages {
		health.Of(s).(points.Tracked).Track(tracker.Mirror(name))
	}
	set.Opened(storages)
	// Only a sibling that has been packed has candidates, which make the search take longest.
	mustSucceed(b, sibling.Pack(b.Context(), storage.PackOptions{Through: storage.MaxTID}))
	return m, func() { mustSucceed(b, errors.Join(m.Close(), sibling.Close(), os.RemoveAll(dir))) }
}

// copyDurably leaves no dirty pages, which would delay the first commit.
func copyDurably(b *testing.B, from, to string) {
	source, err := os.Open(from)
	mustSucceed(b, err)
	target, err := os.Create(to)
	mustSucceed(b, err)
	_, err = io.Copy(target, source)
	mustSucceed(b, errors.Join(err, target.Sync(), target.Close(), source.Close()))
}

func mustSucceed(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

type packCost struct{ seconds, heapMB, pauseMS float64 }

// add adds one of n measurements to their mean.
func (c *packCost) add(one packCost, n int) {
	c.seconds += one.seconds / float64(n)
	c.heapMB += one.heapMB / float64(n)
	c.pauseMS += one.pauseMS / float64(n)
}

func (c *packCost) report(b *testing.B, pack string, alone packCost) {
	b.ReportMetric(c.seconds, pack+"-time-s")
	b.ReportMetric(c.heapMB, pack+"-heap-MB")
	b.ReportMetric(c.pauseMS, pack+"-pause-ms")
	if alone.seconds > 0 { // -bench may have left it out
		b.ReportMetric(c.seconds/alone.seconds, pack+"-time-ratio")
		b.ReportMetric(c.heapMB/alone.heapMB, pack+"-heap-ratio")
		b.ReportMetric(c.pauseMS/alone.pauseMS, pack+"-pause-ratio")
	}
}

// measurePack packs m while a client commits.
func measurePack(b *testing.B, m *raidstorage.Mirror, through storage.TID) (cost packCost) {
	const interval = 5 * time.Millisecond
	root, err := m.LoadBefore(b.Context(), 0, storage.MaxTID)
	mustSucceed(b, err)
	runtime.GC()
	stopSampling := background.Go(b.Context(), func(ctx context.Context) {
		heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
		for backoff.Sleep(ctx, interval) == nil {
			metrics.Read(heap)
			cost.heapMB = max(cost.heapMB, float64(heap[0].Value.Uint64())/1e6)
		}
	})
	stopCommitting := background.Go(b.Context(), func(ctx context.Context) {
		for backoff.Sleep(ctx, interval) == nil {
			began := time.Now()
			if _, err := mirrorfixture.Commit(m, 0, string(root.Data)); err != nil {
				b.Error(err)
				return
			}
			cost.pauseMS = max(cost.pauseMS, time.Since(began).Seconds()*1000)
		}
	})
	began := time.Now()
	err = m.Pack(b.Context(), storage.PackOptions{Through: through, GC: true})
	cost.seconds = time.Since(began).Seconds()
	stopCommitting()
	stopSampling()
	mustSucceed(b, err)
	return cost
}
