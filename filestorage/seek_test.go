package filestorage_test

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
)

// rawLog builds a Data.fs and its index as Python writes them, much faster than by commits.
type rawLog struct {
	data  []byte
	index map[uint64]int64
	tids  []storage.TID
	at    []int // positions of the transactions
}

// newRawLog returns a log of n transactions with one record of size bytes each. object returns the
// oid that transaction i writes, and tid its id.
func newRawLog(n, size int, object func(i int) int, tid func(i int) storage.TID) *rawLog {
	l := &rawLog{data: append(make([]byte, 0, n*(size+80)), "FS30"...), index: make(map[uint64]int64)}
	be, payload := binary.BigEndian, bytes.Repeat([]byte{'x'}, size)
	for i := range n {
		oid, tid, pos, length := uint64(object(i)), tid(i), len(l.data), uint64(23+42+size)
		b := append(be.AppendUint64(be.AppendUint64(l.data, uint64(tid)), length), " \x00\x00\x00\x00\x00\x00"...)
		for _, field := range []uint64{oid, uint64(tid), uint64(l.index[oid]), uint64(pos)} {
			b = be.AppendUint64(b, field)
		}
		l.data = be.AppendUint64(append(be.AppendUint64(append(b, 0, 0), uint64(size)), payload...), length)
		l.index[oid], l.tids, l.at = int64(pos+23), append(l.tids, tid), append(l.at, pos)
	}
	return l
}

func newObjects(i int) int         { return i }
func risingTIDs(i int) storage.TID { return 1<<56 + storage.TID(10*i) }

// save writes the log and its index, and returns the path.
func (l *rawLog) save(t testing.TB) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "Data.fs")
	var index bytes.Buffer
	if err := filestorage.WriteIndex(&index, l.index, int64(len(l.data))); err != nil {
		t.Fatal(err)
	}
	write(t, path, l.data)
	write(t, path+".index", index.Bytes())
	return path
}

// openCounted opens path, and counts the bytes that are read from the data file.
func openCounted(t testing.TB, path string) (*filestorage.Storage, *countedReads) {
	t.Helper()
	f := &countedReads{}
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync}, func(file filestorage.File) filestorage.File {
		f.File = file
		return f
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s, f
}

// wantFound checks the searches for transaction i and for the tid that follows its predecessor.
func (l *rawLog) wantFound(t testing.TB, s storage.Storage, i int) {
	t.Helper()
	for _, from := range []storage.TID{l.tids[i], l.tids[i-1] + 1} {
		if got := firstFrom(t, s, from); got != l.tids[i] {
			t.Fatalf("transaction %d: the search for %v found %v, want %v", i, from, got, l.tids[i])
		}
	}
}

func TestSkippingLargeTransactionsReadsOnlyTheirHeaders(t *testing.T) {
	t.Parallel()
	l := newRawLog(200, 50_000, func(int) int { return 0 }, risingTIDs)
	s, f := openCounted(t, l.save(t))
	before := f.n.Load()
	l.wantFound(t, s, 100)
	if infos, err := s.UndoLog(t.Context(), 0, 50, nil); err != nil || len(infos) != 50 {
		t.Fatalf("UndoLog returned %d transactions (%v)", len(infos), err)
	}
	if got := f.n.Load() - before; got > int64(len(l.data)/5) {
		t.Errorf("%d of %d bytes were read", got, len(l.data))
	}
}

func TestSearchIsNotMisledByDistantDamage(t *testing.T) {
	t.Parallel()
	const n = 4000
	for name, offset := range map[string]int{"tid": 5, "length": 15, "record's tid": 23 + 13, "record's transaction": 23 + 30} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newRawLog(n, 1000, newObjects, risingTIDs)
			path := l.save(t)
			s, _ := openCounted(t, path)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s, f := openCounted(t, path)
			for _, pos := range l.at[n/2-12 : n/2+12] { // where the bisection starts
				if _, err := f.WriteAt([]byte{l.data[pos+offset] ^ 0x40}, int64(pos+offset)); err != nil {
					t.Fatal(err)
				}
			}
			for _, i := range []int{n / 4, n - n/4} {
				l.wantFound(t, s, i)
			}
		})
	}
}

// A copy that resumed before such a transaction would otherwise lack it, and report no error.
func TestSearchDoesNotSkipATransactionWhoseTIDIsDamaged(t *testing.T) {
	t.Parallel()
	const n, recordTID = 12, 23 + 8
	for damaged := 1; damaged < n-1; damaged++ {
		l := newRawLog(n, 1000, newObjects, risingTIDs)
		path := l.save(t)
		if s, _ := openCounted(t, path); s.Close() != nil { // its index records that the tids are in order
			t.Fatal("close failed")
		}
		s, f := openCounted(t, path)
		overwrite := func(at int, b byte) {
			if _, err := f.WriteAt([]byte{b}, int64(l.at[damaged]+at)); err != nil {
				t.Fatal(err)
			}
		}
		overwrite(recordTID, 2) // in a record, such damage must not affect the search
		l.wantFound(t, s, damaged+1)
		overwrite(recordTID, 1)
		overwrite(0, 0)
		for _, from := range []storage.TID{l.tids[1], l.tids[damaged-1] + 1} {
			var failure error
			for txn, err := range s.Iterate(t.Context(), from, storage.MaxTID) {
				if failure = err; err != nil {
					break
				}
				for _, err := range txn.Records {
					failure = cmp.Or(failure, err)
				}
				if failure != nil {
					break
				}
			}
			if !errtype.Is[*storage.CorruptError](failure) {
				t.Errorf("transaction %d is damaged, but an iteration from %v ends with %v", damaged, from, failure)
			}
		}
		l.wantFound(t, s, damaged+1)
	}
}

func TestTransactionsAreFoundAfterAnchorsHaveMoved(t *testing.T) {
	t.Parallel()
	const n = 8000
	l := newRawLog(n, 1000, func(i int) int { return max(i, 100) }, risingTIDs)
	s, f := openCounted(t, l.save(t))
	l.wantFound(t, s, n/2)
	if err := s.TruncateAfter(t.Context(), l.tids[n-200], l.tids[n-1]); err != nil {
		t.Fatal(err)
	}
	l.tids = slices.Clone(l.tids[:n-199])
	for i := n - 199; i < n; i++ { // at other positions
		l.tids = append(l.tids, risingTIDs(i))
		restoreSized(t, s, risingTIDs(i), 3000)
	}
	before := f.n.Load()
	for _, i := range []int{n / 3, n - 100} {
		l.wantFound(t, s, i)
	}
	if got := f.n.Load() - before; got > 1<<20 {
		t.Errorf("%d bytes were read after the truncation", got)
	}
	if err := s.Pack(t.Context(), storage.PackOptions{Through: l.tids[n/2]}); err != nil {
		t.Fatal(err)
	}
	for i := 102; i < n; i += 397 {
		l.wantFound(t, s, i)
	}
}

// A copy that ends with the tid just below the least out-of-order one continues with the later tid.
func TestSearchAfterThePredecessorOfAnOutOfOrderTID(t *testing.T) {
	t.Parallel()
	tids := []storage.TID{5, 10, 50, 11, 60}
	s, _ := openCounted(t, newRawLog(len(tids), 10, newObjects, func(i int) storage.TID { return tids[i] }).save(t))
	for i, want := range tids[1:] {
		if got := firstFrom(t, s, tids[i]+1); got != want {
			t.Errorf("%v is followed by %v, want %v", tids[i], got, want)
		}
	}
}
