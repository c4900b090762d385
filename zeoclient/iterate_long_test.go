//go:build long

package zeoclient

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// iterateAll counts records and checks their order.
func iterateAll(t testing.TB, s *Storage) (transactions, records int) {
	t.Helper()
	for txn, err := range s.Iterate(bounded(t), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		if want := storage.TID(10 * (transactions + 1)); txn.TID != want {
			t.Fatalf("transaction %v comes, want %v", txn.TID, want)
		}
		n := 0
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			if want := fmt.Sprintf("%d/%d ", transactions, n); !bytes.HasPrefix(r.Data, []byte(want)) || r.OID != storage.OID(n) {
				t.Fatalf("record %v %.20q comes, want %q", r.OID, r.Data, want)
			}
			n++
		}
		records += n
		transactions++
	}
	return transactions, records
}

func TestIterationReadsAhead(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ transactions, records, size, mostTurns int }{
		{300, 3, 10, 1000},  // at least 2100 calls
		{20, 100, 10, 1000}, // 2000
		{2, 1000, 10, 0},
		{40, 10, 50000, 0}, // 20 MB
		{3, 300, 50000, 0}, // 15 MB each, more than is buffered
		{1000, 0, 0, 0},
		{0, 0, 0, 20},
	} {
		t.Run(fmt.Sprint(c.transactions, "x", c.records), func(t *testing.T) {
			t.Parallel()
			f := startFake(t)
			logOf(f, c.transactions, c.records, c.size)
			s := connectTo(t, f, nil)
			if got, n := iterateAll(t, s); got != c.transactions || n != c.transactions*c.records {
				t.Errorf("%d transactions with %d records come", got, n)
			}
			f.mu.Lock()
			turns := f.turns
			f.mu.Unlock()
			if c.mostTurns > 0 && turns > c.mostTurns {
				t.Errorf("the iteration took %d round trips, want at most %d", turns, c.mostTurns)
			}
			until(t, "the release of the server's iterators", func() bool { return f.iterators() == 0 })
		})
	}
}

func TestIterationThatStopsEarlyReleasesTheServersIterators(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	logOf(f, 100, 20, 10)
	s := connectTo(t, f, nil)
	for stop := range 60 {
		n := 0
	iteration:
		for txn, err := range s.Iterate(bounded(t), 0, storage.MaxTID) {
			if err != nil {
				t.Fatal(err)
			}
			for _, err := range txn.Records {
				if err != nil {
					t.Fatal(err)
				}
				if n++; n > stop {
					break iteration
				}
			}
		}
		until(t, "the release of the server's iterators", func() bool { return f.iterators() == 0 })
	}
	if n := f.count(zeowire.Register); n != 1 {
		t.Errorf("registered %d times", n)
	}
}

// Python's iterators read through buffers, so the main one can take a transaction for unfinished that the scout has
// found. It then ends, and closes the file of the records that are still unread.
func TestIterationSurvivesAnEarlyEndOfTheMainIterator(t *testing.T) {
	t.Parallel()
	for _, records := range []int{1, 2, 3, 50} {
		f := startFake(t)
		logOf(f, 3, records, 10)
		s := connectTo(t, f, nil)
		endMainIteratorEarly(f)
		if transactions, got := iterateAll(t, s); transactions != 3 || got != 3*records {
			t.Errorf("%d transactions with %d records come, want 3 with %d", transactions, got, 3*records)
		}
	}
}

// A further pack could have shortened it unnoticed.
func TestPackedTransactionIsNotResumedInAnotherIteration(t *testing.T) {
	t.Parallel()
	f := startFake(t)
	logOf(f, 10, 100, 10) // so the file is closed in the middle of the first transaction
	f.packed = true
	s := connectTo(t, f, nil)
	endMainIteratorEarly(f)
	var last error
	for txn, err := range s.Iterate(bounded(t), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for _, last = range txn.Records {
		}
		break
	}
	if !errors.Is(last, loadhint.ErrPacked) {
		t.Errorf("the records end with %v, want %v", last, loadhint.ErrPacked)
	}
}

// endMainIteratorEarly hides the last transaction from the main iterator of the next iteration.
func endMainIteratorEarly(f *fake) {
	starts := 0
	f.setHook(func(c *fakeConn, m zeowire.Message) bool {
		switch args, _ := m.Args.Items(); m.Name {
		case zeowire.IteratorStart:
			if starts++; starts == 2 {
				c.newIterator(m, &fakeIterator{txns: f.log[:len(f.log)-1], isTxn: true, over: new(bool)})
				return true
			}
		case zeowire.IteratorRecordNext:
			id, _ := args[0].Int()
			if it := c.iterators[id]; it != nil && *it.over {
				c.raise(m, zeowire.ValueError("seek of closed file"))
				return true
			}
		}
		return false
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hostile = true
}
