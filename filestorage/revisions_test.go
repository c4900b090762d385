package filestorage_test

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// visitOrders returns the numbers below n in various orders.
func visitOrders(n int) map[string][]int {
	random := rand.New(rand.NewPCG(1, 2)).Perm(n)
	ascending := slices.Sorted(slices.Values(random))
	descending := slices.Clone(ascending)
	slices.Reverse(descending)
	return map[string][]int{"ascending": ascending, "descending": descending, "random": random}
}

// wantRevision checks the revision of oid before a tid.
func wantRevision(t *testing.T, s storage.Storage, oid storage.OID, before, serial, next storage.TID) {
	t.Helper()
	if rev, err := s.LoadBefore(t.Context(), oid, before); err != nil || rev.Serial != serial || rev.Next != next {
		t.Fatalf("before %v: got the revision from %v to %v (%v), want that from %v to %v", before, rev.Serial, rev.Next, err, serial, next)
	}
}

func TestReadingAllRevisionsTakesLinearTime(t *testing.T) {
	t.Parallel()
	const n, objects, maxBytesPerLoad = 3000, 3, 40 << 10
	l := newRawLog(n+objects, 10, func(i int) int { return i % objects }, risingTIDs)
	for name, order := range visitOrders(n) {
		s, f := openCounted(t, l.save(t))
		before := f.n.Load()
		for _, i := range order {
			next := l.tids[i+objects]
			wantRevision(t, s, storage.OID(i%objects), []storage.TID{l.tids[i] + 1, next}[i%2], l.tids[i], next)
		}
		if got := (f.n.Load() - before) / n; got > maxBytesPerLoad {
			t.Errorf("%s: a load reads %d bytes", name, got)
		}
	}
}

func TestOldRevisionsAreFoundAfterATruncation(t *testing.T) {
	t.Parallel()
	const n, kept = 100, 10
	l := newRawLog(n, 10, func(int) int { return 0 }, risingTIDs)
	s, _ := openCounted(t, l.save(t))
	wantRevision(t, s, 0, l.tids[1], l.tids[0], l.tids[1])
	if err := s.TruncateAfter(t.Context(), l.tids[kept-1], l.tids[n-1]); err != nil {
		t.Fatal(err)
	}
	for _, tid := range l.tids[kept:] { // at other positions
		commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{TID: tid, Data: make([]byte, 101)})
		})
	}
	for i := n - 1; i > 0; i-- {
		wantRevision(t, s, 0, l.tids[i], l.tids[i-1], l.tids[i])
		if got := firstFrom(t, s, l.tids[i]); got != l.tids[i] {
			t.Fatalf("the search for %v found %v", l.tids[i], got)
		}
	}
}

func TestLoadDoesNotSkipARevisionWhoseTIDStepsBack(t *testing.T) {
	t.Parallel()
	const n, stepsBack = 100, 80
	l := newRawLog(n, 10, func(int) int { return 0 }, func(i int) storage.TID {
		if i == stepsBack {
			return risingTIDs(20) + 1
		}
		return risingTIDs(i)
	})
	s, _ := openCounted(t, l.save(t))
	wantRevision(t, s, 0, l.tids[1], l.tids[0], l.tids[1])
	wantRevision(t, s, 0, l.tids[40], l.tids[stepsBack], l.tids[stepsBack+1])
}

func TestSearchesForNeighboringTransactionsReadLittle(t *testing.T) {
	t.Parallel()
	const n, maxBytesPerSearch = 2000, 32 << 10
	l := newRawLog(n, 60, newObjects, risingTIDs)
	orders := visitOrders(n)
	for _, name := range []string{"ascending", "descending"} {
		s, f := openCounted(t, l.save(t))
		before := f.n.Load()
		for _, i := range orders[name] {
			if got := firstFrom(t, s, l.tids[i]); got != l.tids[i] {
				t.Fatalf("the search for %v found %v", l.tids[i], got)
			}
		}
		if got := (f.n.Load() - before) / n; got > maxBytesPerSearch {
			t.Errorf("%s: a search reads %d bytes", name, got)
		}
	}
}

func TestSearchAfterATruncationIgnoresEarlierResults(t *testing.T) {
	t.Parallel()
	l := newRawLog(20, 10, newObjects, risingTIDs)
	s, _ := openCounted(t, l.save(t))
	l.wantFound(t, s, 15)
	if err := s.TruncateAfter(t.Context(), l.tids[9], l.tids[19]); err != nil {
		t.Fatal(err)
	}
	for _, tid := range l.tids[10:] {
		restoreSized(t, s, tid, 101)
	}
	l.wantFound(t, s, 15)
}

func TestHistoryAndUndosReadTheLogOnlyAFewTimes(t *testing.T) {
	t.Parallel()
	const n = 2000
	l := newRawLog(n, 60, func(i int) int { return i / 1000 }, risingTIDs)
	s, f := openCounted(t, l.save(t))
	before := f.n.Load()
	infos, err := s.History(t.Context(), 1, n)
	if got := f.n.Load() - before; err != nil || len(infos) != n/2 || got > 4*int64(len(l.data)) {
		t.Fatalf("a history of %d entries read %d bytes: %v", len(infos), got, err)
	}
	before = f.n.Load()
	commit(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for i := 0; i < len(infos) && err == nil; i++ {
			err = storage.Undo(t.Context(), txn, infos[i].TID)
		}
		return err
	})
	if got := (f.n.Load() - before) / int64(len(infos)); got > 40<<10 {
		t.Errorf("each undo reads %d bytes", got)
	}
}
