package oidindex

import (
	"maps"
	"math/rand/v2"
	"testing"
)

func TestPagesAreFoundInAnyOrderOfCreation(t *testing.T) {
	var table pageTable[uint64]
	want := make(map[uint64]*uint64)
	for _, n := range rand.New(rand.NewPCG(1, 2)).Perm(1000) {
		key := uint64(n)
		if n%10 == 0 {
			key <<= 40
		}
		if table.get(key) != nil {
			t.Fatalf("page %d exists before it is added", key)
		}
		table.add(key, &key)
		want[key] = &key
	}
	for key, p := range want {
		if table.get(key) != p {
			t.Errorf("page %d is lost", key)
		}
	}
	if got := maps.Collect(table.all); !maps.Equal(got, want) {
		t.Errorf("the table lists %d pages, which differ from the %d that were added", len(got), len(want))
	}
}
