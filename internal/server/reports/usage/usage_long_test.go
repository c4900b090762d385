//go:build long

package usage_test

import (
	"context"
	"fmt"
	"iter"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// generated is a log that is never in memory. Each of its transactions rewrites one of 10,000 objects
// and has a path of its own, except that every 50th is from /counter and the last from /upload.
type generated struct {
	logOnly
	transactions int
	at           func(i int)
}

func (g generated) Name() string { return "generated" }

func (g generated) LastTID(context.Context) (storage.TID, error) { return storage.MaxTID - 1, nil }

func (g generated) Iterate(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		refs := make([]storage.OID, 20)
		for i := range refs {
			refs[i] = storage.OID(i * i * i)
		}
		data, start := []byte(storagetest.Pickled("", refs...)), today().Add(-time.Duration(g.transactions)*time.Minute)
		for i := range g.transactions {
			meta := storage.Meta{TID: storage.TIDFromTime(start.Add(time.Duration(i) * time.Minute)), User: []byte(" editor"), Description: fmt.Append(nil, "/page/", i)}
			r := storage.Record{OID: storage.OID(i % 10000), TID: meta.TID, Data: data}
			if i == g.transactions-1 {
				meta.Description, r.Data = []byte("/upload"), []byte(storagetest.Pickled(strings.Repeat("x", 60000)))
			} else if i%50 == 0 {
				meta.User, meta.Description = nil, fmt.Append(nil, "/counter\n\nnote ", i)
			}
			if g.at(i); !yield(&storage.Transaction{Meta: meta, Records: func(yield func(storage.Record, error) bool) { yield(r, nil) }}, nil) {
				return
			}
		}
	}
}

// It is not parallel, because it measures the heap.
func TestLongLog(t *testing.T) { synctest.Test(t, testLongLog) }

func testLongLog(t *testing.T) {
	const n = 200_000
	var heap []uint64
	r := scan(t, generated{transactions: n, at: func(i int) {
		if i == n/5 || i == n-1 {
			// A tracker that still ran would be anywhere in the graph's cycle of growth and compaction,
			// and what it allocated during the collection would count as live.
			synctest.Wait()
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			heap = append(heap, m.HeapAlloc)
		}
	}}, usage.Options{})
	if heap[1] > heap[0]+1500<<10 {
		t.Errorf("the heap grew from %d to %d bytes", heap[0], heap[1])
	}
	if p := r.Paths; p[0].Name != "/counter" || p[0].Transactions != n/50 || p[0].Approximate || p[1].Name != "/upload" || !p[1].Approximate {
		t.Errorf("paths: %+v", p)
	}
	if day := r.Days[len(r.Days)-2]; day.Name != "2026-03-30" || day.Transactions != 24*60 || r.Users[0].Name != "editor" {
		t.Errorf("day %+v, users %+v", day, r.Users)
	}
	if r.LargestTransactions[0].Description != "/upload" || r.LargestObjects[0].OID != storage.OID(9999).String() || r.References.Dangling != 0 {
		t.Errorf("largest transaction %+v, object %+v, references %+v", r.LargestTransactions[0], r.LargestObjects[0], r.References)
	}
	since := storage.TIDFromTime(today().Add(-time.Hour))
	if r := scan(t, generated{transactions: 100, at: func(int) {}}, usage.Options{Since: since}); r.Transactions != 100 || r.Days[0].Transactions != 60 {
		t.Errorf("since an hour ago: %+v", r.Days)
	}
}
