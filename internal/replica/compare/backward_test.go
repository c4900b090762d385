package compare_test

import (
	"context"
	"iter"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// headerLog is a log of transactions without records, which counts how it is read.
type headerLog struct {
	storage.Storage
	tids           []storage.TID
	packed         int
	searches, read int
}

func (l *headerLog) LastTID(context.Context) (storage.TID, error) { return l.tids[len(l.tids)-1], nil }

func (l *headerLog) Iterate(_ context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		l.searches++
		for i, _ := slices.BinarySearch(l.tids, from); i < len(l.tids) && l.tids[i] <= through; i++ {
			txn := &storage.Transaction{Meta: storage.Meta{TID: l.tids[i]}, Records: func(func(storage.Record, error) bool) {}}
			if l.read++; i < l.packed {
				txn.Status = storage.StatusPacked
			}
			if !yield(txn, nil) {
				return
			}
		}
	}
}

// burstyLog returns n transactions in bursts of any density, with pauses of up to a year between them.
func burstyLog(random *rand.Rand, n int) *headerLog {
	l, tid, step := &headerLog{}, storage.TID(0), uint64(1)
	for range n {
		if random.IntN(n/5+1) == 0 {
			tid, step = tid+storage.TID(random.Uint64N(1<<random.IntN(52))), 1<<random.IntN(36)
		}
		tid += 1 + storage.TID(random.Uint64N(step))
		l.tids = append(l.tids, tid)
	}
	return l
}

func TestSearchesDoNotWalkTheLog(t *testing.T) {
	t.Parallel()
	for seed := range uint64(90) {
		random := rand.New(rand.NewPCG(seed, 0))
		n := 1 + random.IntN([]int{40, 2000, 50_000}[seed%3])
		l := burstyLog(random, n)
		cheap := func(what string, ok bool, err error) {
			t.Helper()
			if !ok || err != nil || l.searches > 120 || l.read > 1500 {
				t.Errorf("seed %d, %s: right %v, %v, after %d searches and %d of %d transactions", seed, what, ok, err, l.searches, l.read, n)
			}
			l.searches, l.read = 0, 0
		}
		l.packed = []int{random.IntN(n + 1), n, n - 1}[random.IntN(3)]
		horizon, err := compare.PackHorizon(t.Context(), l)
		cheap("pack horizon", horizon == slices.Concat([]storage.TID{0}, l.tids)[l.packed], err)

		l.packed = 0
		source := &headerLog{tids: slices.Concat(l.tids[:n-1], []storage.TID{l.tids[n-1] + 1})}
		fork, err := compare.LastCommon(t.Context(), l, source, storage.MaxTID, false)
		cheap("fork", fork.Extra == 1 && (n == 1 || fork.Shared == l.tids[n-2]), err)

		var all []storage.TID
		for tid := range compare.Backward(t.Context(), l, storage.MaxTID) {
			all = append(all, tid)
		}
		if slices.Reverse(all); !slices.Equal(all, l.tids) {
			t.Errorf("seed %d: %d of %d transactions found backwards", seed, len(all), n)
		}
	}
}

func TestSteadyLogIsReadBackwardsOnce(t *testing.T) {
	t.Parallel()
	l := &headerLog{}
	for n := range 20_000 {
		l.tids = append(l.tids, tid(1+n))
	}
	for range compare.Backward(t.Context(), l, tid(20_000)) {
	}
	if l.read > 21_000 || l.searches > 50 {
		t.Errorf("%d searches read %d headers", l.searches, l.read)
	}
}
