package oidindex

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

func TestSetAllEqualsSingleSets(t *testing.T) {
	random, got, want := rand.New(rand.NewPCG(1, 2)), New(), New()
	for n := range 3 * WarmBatch {
		batch := make([]Entry, n)
		for i := range batch { // dense, isolated and repeated oids
			batch[i] = Entry{storage.OID(random.Uint64() >> random.IntN(64)), 1 + random.Int64N(MaxPos)}
			want.Set(batch[i].OID, batch[i].Pos)
		}
		got.SetAll(batch)
	}
	got.Sort()
	want.Sort()
	if got.Len() != want.Len() || !slices.Equal(slices.Collect(got.From(0)), slices.Collect(want.From(0))) {
		t.Error("the indexes differ")
	}
}

// BenchmarkScatteredSets updates random objects of an index that exceeds the processor's caches.
func BenchmarkScatteredSets(b *testing.B) {
	const objects = 20_000_000
	x := New()
	for oid := range storage.OID(objects) {
		x.Set(oid, 1)
	}
	for name, size := range map[string]int{"single": 1, "transaction": 8, "batch": WarmBatch} {
		b.Run(name, func(b *testing.B) {
			batch := make([]Entry, size)
			for range b.N / size {
				for i := range batch {
					batch[i] = Entry{rand.N[storage.OID](objects), 2}
				}
				x.SetAll(batch)
			}
		})
	}
}
