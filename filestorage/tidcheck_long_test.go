//go:build long

package filestorage_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestOpenWithPythonsIndexDoesNotReadTheLog(t *testing.T) {
	t.Parallel()
	fewObjects := func(i int) int { return i % 20 }
	for _, l := range []*rawLog{
		newRawLog(4000, 1000, newObjects, risingTIDs), newRawLog(16_000, 1000, newObjects, risingTIDs),
		newRawLog(600, 20_000, fewObjects, risingTIDs), newRawLog(300, 50_000, fewObjects, risingTIDs),
	} {
		path, n := l.save(t), len(l.tids)
		for _, when := range []string{"first", "next"} {
			s, f := openCounted(t, path)
			if got := f.n.Load(); got > 4<<20 {
				t.Errorf("%d transactions: the %s Open read %d bytes", n, when, got)
			}
			put(t, s, storage.OID(n), "new")
			closeNow(t, s)
		}
	}
}

// A copy asks for the transactions after the last one that it has. It must get all, in file order.
func TestCopyInPartsMissesNoHiddenOutOfOrderTID(t *testing.T) {
	t.Parallel()
	for seed := range uint64(12) {
		random := rand.New(rand.NewPCG(seed, 1))
		run := 1 + random.IntN(100)
		l := hiddenLog(run, run+1+random.IntN(500))
		s, _ := openCounted(t, l.save(t))
		if filestorage.OrderKnown(s) {
			t.Fatal("Open has found the transactions")
		}
		for range random.IntN(4) { // leaves seek points
			firstFrom(t, s, l.tids[random.IntN(hiddenLen)])
		}
		for at := hiddenAt - 1 - random.IntN(20); at < hiddenAt+run+10; {
			n := 1 + random.IntN(run+20)
			got, err := tidsFrom(t, s, l.tids[at]+1, n)
			if want := l.tids[at+1:][:n]; err != nil || !slices.Equal(got, want) {
				t.Fatalf("seed %d: after transaction %d come %v (%v), want %v", seed, at, got, err, want)
			}
			at += n
		}
		closeNow(t, s)
	}
}
