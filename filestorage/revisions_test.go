package filestorage_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/internal/mirror/transform"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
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

// Otherwise the walks of many busy objects would displace each other's bookmarks before any is used.
func TestLongWalkLeavesFewBookmarks(t *testing.T) {
	t.Parallel()
	l := newRawLog(3000, 10, func(int) int { return 0 }, risingTIDs)
	s, _ := openCounted(t, l.save(t))
	wantRevision(t, s, 0, l.tids[1], l.tids[0], l.tids[1])
	if n := filestorage.Bookmarks(s); n == 0 || n > 12 {
		t.Errorf("the walk has left %d bookmarks", n)
	}
}

type plainCodec struct{}

func (plainCodec) Encode(b []byte) ([]byte, error) { return b, nil }
func (plainCodec) Decode(b []byte) ([]byte, error) { return b, nil }

func TestHistoryBelowACodecTakesLinearTime(t *testing.T) {
	t.Parallel()
	const n, maxBytesPerEntry = 1000, 40 << 10
	file, f := openCounted(t, filepath.Join(t.TempDir(), "Data.fs"))
	backend := storage.Backend{Name: "file", Open: func(context.Context) (storage.Storage, error) { return file, nil }}
	s, err := transform.Backend(backend, plainCodec{}).Open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var tid storage.TID
	for range n {
		tid = commit(t, s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(t.Context(), 1, tid, []byte("record")) })
	}
	before := f.n.Load()
	infos, err := s.(storage.Historian).History(t.Context(), 1, n)
	if got := (f.n.Load() - before) / n; err != nil || len(infos) != n || got == 0 || got > maxBytesPerEntry {
		t.Errorf("each of %d entries reads %d bytes: %v", len(infos), got, err)
	}
}

func TestOldRevisionsAreFoundAfterARepairOfTheirTIDs(t *testing.T) {
	t.Parallel()
	const n = 40
	l := newRawLog(n, 10, func(int) int { return 0 }, risingTIDs)
	s, _ := openCounted(t, l.save(t)) // without sums
	write(t, s.Name(), newRawLog(n, 10, func(int) int { return 0 }, func(i int) storage.TID { return risingTIDs(i) + 5 }).data)
	wantRevision(t, s, 0, l.tids[1], l.tids[0]+5, l.tids[1]+5)
	write(t, s.Name(), l.data)
	for i := range n - 1 {
		wantRevision(t, s, 0, l.tids[i]+1, l.tids[i], l.tids[i+1])
	}
}

// imitatedChain returns data that looks like n revisions of object 1 if it is stored at pos, and the position of the newest.
func imitatedChain(pos, n int) (data []byte, newest int) {
	for i := range n {
		for _, field := range []int{1, 10 * (i + 1), newest, datafs.MagicLen} {
			data = binary.BigEndian.AppendUint64(data, uint64(field))
		}
		data = append(binary.BigEndian.AppendUint64(append(data, 0, 0), 1), 'x')
		newest = pos + len(data) - datafs.RecordHeaderLen - 1
	}
	return data, newest
}

func TestLoadDoesNotContinueAWalkThatHasFollowedADamagedPointer(t *testing.T) {
	t.Parallel()
	const revisions, prevOffset = 40, 16
	twin := logtest.New(t, filestorage.NoSync)
	placeholder, _ := imitatedChain(0, revisions)
	put(t, twin.Storage, 2, string(placeholder))
	imitation, newest := imitatedChain(bytes.Index(read(t, twin.Path), placeholder), revisions)
	for _, mode := range []heal.Mode{heal.Copying, heal.Unchecked} {
		l := logtest.New(t, filestorage.NoSync)
		put(t, l.Storage, 2, string(imitation))
		put(t, l.Storage, 1, "the only revision")
		pointer := bytes.Index(read(t, l.Path), []byte("the only revision")) - datafs.RecordHeaderLen + prevOffset
		l.Write(pointer, binary.BigEndian.AppendUint64(nil, uint64(newest)))
		if rev, err := l.LoadBefore(heal.WithMode(t.Context(), mode), 1, 11); rev.Serial != 10 {
			t.Fatalf("mode %v does not follow the pointer: %v", mode, err)
		}
		l.Write(pointer, make([]byte, 8))
		_, err := l.LoadBefore(t.Context(), 1, 11)
		wantErr[*storage.NotFoundError](t, err)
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

func TestSearchAfterARepairIgnoresTheDamagedTID(t *testing.T) {
	t.Parallel()
	const n, damaged = 20, 1
	for name, c := range map[string]struct{ tid, searched storage.TID }{
		"found":  {risingTIDs(damaged) - 1, risingTIDs(damaged) - 1},
		"passed": {risingTIDs(n), risingTIDs(n / 2)},
	} {
		t.Run(name, func(t *testing.T) {
			l := newRawLog(n, 10, newObjects, risingTIDs)
			s, _ := openCounted(t, l.save(t)) // without sums
			content := slices.Clone(l.data)
			binary.BigEndian.PutUint64(content[l.at[damaged]:], uint64(c.tid))
			write(t, s.Name(), content)
			for range s.Iterate(t.Context(), c.searched, c.searched) {
			}
			write(t, s.Name(), l.data)
			l.wantFound(t, s, damaged)
			l.wantFound(t, s, n/2)
		})
	}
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
