package filestorage_test

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// countedReads is a file that counts the bytes that are read from it.
type countedReads struct {
	filestorage.File
	n atomic.Int64
}

func (f *countedReads) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.n.Add(int64(n))
	return n, err
}

const markedBase = storage.TID(1) << 62

// restoreSized appends a transaction with one object of the given size.
func restoreSized(t testing.TB, s storage.Storage, tid storage.TID, size int) {
	t.Helper()
	commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: storage.OID(tid), TID: tid, Data: bytes.Repeat([]byte{'x'}, size)})
	})
}

// firstFrom returns the first tid at or after from, or 0 if there is none.
func firstFrom(t testing.TB, s storage.Storage, from storage.TID) storage.TID {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), from, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		return txn.TID
	}
	return 0
}

// Reading a log in parts must not scan the whole log for each part.
func TestIterationSeeksFromANearbyPosition(t *testing.T) {
	t.Parallel()
	f := &countedReads{}
	opts := filestorage.Options{Durability: filestorage.NoSync, SaveIndexAfter: -1}
	s, err := filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), opts, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	const transactions = 600
	for n := range storage.TID(transactions) {
		restoreSized(t, s, markedBase+n, 10_000)
	}
	if last := firstFrom(t, s, markedBase+transactions-1); last != markedBase+transactions-1 {
		t.Fatalf("the last is %v", last)
	}
	for from := range storage.TID(transactions) { // in parts
		before := f.n.Load()
		if got := firstFrom(t, s, markedBase+from); got != markedBase+from {
			t.Fatalf("found %v, not %v", got, markedBase+from)
		}
		if n := f.n.Load() - before; n > 1<<20 {
			t.Fatalf("%d bytes were read to find transaction %d of %d, in a file of 6 MB", n, from, transactions)
		}
	}
}

// The seek index is bounded, and never wrong.
func TestSeekIndexIsBoundedAndCorrect(t *testing.T) {
	t.Parallel()
	var l filestorage.SeekIndex
	const apart, n = filestorage.SeekSpacing, 5 * filestorage.MaxSeekPoints
	random := rand.New(rand.NewPCG(3, 4))
	order := random.Perm(n) // transaction i begins at i·apart
	for _, i := range order {
		l.AddPoint(storage.TID(2*i+2), int64(i)*apart, 0)
	}
	if l.Len() >= filestorage.MaxSeekPoints || l.Len() < filestorage.MaxSeekPoints/8 {
		t.Errorf("there are %d", l.Len())
	}
	check := func(from storage.TID, count int) {
		t.Helper()
		want := int64(min((int(from)-1)/2, count)) * apart // the first with a tid ≥ from begins here
		front, back := l.Around(from, 0, int64(count)*apart)
		if front > want || back < want || back-front > 64*apart {
			t.Fatalf("transaction %v begins at %d, and is looked for from %d to %d", from, want, front, back)
		}
	}
	for range 10_000 {
		check(storage.TID(1+random.IntN(2*n)), n)
	}
	before := l.Reader()
	l.Cut(n / 2 * apart)
	l.AddPoint(storage.TID(2*n+2), int64(n)*apart, before) // from a reader that started before the truncation
	if _, back := l.Around(2*n, 0, 1<<50); back != 1<<50 {
		t.Errorf("the seek index still has an entry at %d after the truncation", back)
	}
	for range 1000 {
		check(storage.TID(1+random.IntN(2*n)), n/2)
	}
}
