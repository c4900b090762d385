//go:build long

package zeoclient_test

import (
	"bytes"
	"iter"
	"runtime"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// The test measures the heap, so it must not run in parallel.
func TestLargeRecordsAfterSmallOnesDoNotAccumulate(t *testing.T) {
	const small, large, size = 1500, 64, 2 << 20
	record := func(oid storage.OID) []byte {
		if oid < small {
			return []byte(oid.String())
		}
		return bytes.Repeat([]byte{byte(oid)}, size)
	}
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC() // pools survive one collection
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	ctx, opts := loadhint.IgnoreBlobs(t.Context()), startZeoserver(t, false)
	opening.Args(&opts).ReloadsLarge = true
	s, err := zeoclient.Open(t.Context(), opts)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := storage.OID(0); oid < small+large && err == nil; oid++ {
			err = txn.Store(ctx, oid, 0, record(oid))
		}
		return err
	})
	check := func(name string, records iter.Seq2[storage.Record, error]) {
		before, growth, next := heap(), int64(0), storage.OID(0)
		for r, err := range records {
			if err != nil || r.OID != next || !bytes.Equal(r.Data, record(next)) {
				t.Fatalf("%s: got object %v with %d bytes, %v; want object %v", name, r.OID, len(r.Data), err, next)
			}
			if next++; next == small+2 || next == small+large {
				// The server shares the heap. This reply follows those that it still holds.
				if _, err := s.History(ctx, 0, 1); err != nil {
					t.Fatal(err)
				}
				growth = max(growth, heap()-before)
			}
		}
		t.Logf("%s: %d MiB", name, growth>>20)
		if next != small+large || growth > 20*size {
			t.Errorf("%s: %d records have taken %d MiB", name, uint64(next), growth>>20)
		}
	}
	check("CurrentRecords", s.CurrentRecords(ctx, 0))
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		check("Iterate", txn.Records)
	}
}
