package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// hiddenAt is a transaction of a hiddenLog that is beyond what Open reads.
const hiddenAt, hiddenLen = 2000, 4000

// hiddenLog returns a log in which run transactions from hiddenAt on are ahead by the given number
// of transactions. No sample of the current records has them.
func hiddenLog(run, ahead int) *rawLog {
	return newRawLog(hiddenLen, 1000, func(i int) int {
		if i >= hiddenAt && i < hiddenAt+run {
			return hiddenLen - 1
		}
		return i
	}, func(i int) storage.TID {
		if i >= hiddenAt && i < hiddenAt+run {
			return risingTIDs(i+ahead) + 5
		}
		return risingTIDs(i)
	})
}

// tidsFrom returns the tids of at most limit transactions.
func tidsFrom(t testing.TB, s storage.Storage, from storage.TID, limit int) (tids []storage.TID, err error) {
	for txn, err := range s.Iterate(t.Context(), from, storage.MaxTID) {
		if err != nil {
			return tids, err
		}
		if tids = append(tids, txn.TID); len(tids) == limit {
			break
		}
	}
	return tids, nil
}

func closeNow(t testing.TB, s storage.Storage) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestHiddenOutOfOrderTIDsAreCopied(t *testing.T) {
	t.Parallel()
	l := hiddenLog(3, 100)
	source, _ := openCounted(t, l.save(t))
	prefix := newRawLog(hiddenAt-5, 1000, newObjects, risingTIDs)
	target, _ := openCounted(t, prefix.save(t))
	for txn, err := range source.Iterate(t.Context(), l.tids[hiddenAt-6]+1, l.tids[hiddenAt+200]) {
		if err != nil {
			t.Fatal(err)
		}
		commit(t, target, txn.Meta, func(storage.Txn) error { return nil })
	}
	if got, err := tidsFrom(t, target, 0, 0); err != nil || !slices.Equal(got, l.tids[:hiddenAt+201]) {
		t.Errorf("the copy has %d transactions (%v)", len(got), err)
	}
}

func TestWhatRemovesDataCompletesTheCheckOfTheTIDs(t *testing.T) {
	t.Parallel()
	l := hiddenLog(3, 100)
	for name, remove := range map[string]func(*filestorage.Storage) error{
		"pack": func(s *filestorage.Storage) error {
			return s.Pack(t.Context(), storage.PackOptions{Through: l.tids[10]})
		},
		"truncation": func(s *filestorage.Storage) error {
			return s.TruncateAfter(t.Context(), l.tids[hiddenLen-5], l.tids[hiddenLen-1])
		},
	} {
		s, _ := openCounted(t, l.save(t))
		if err := remove(s); err != nil || !filestorage.OrderKnown(s) {
			t.Errorf("%s: the order is not known (%v)", name, err)
		}
		if got := firstFrom(t, s, l.tids[hiddenAt+2]+1); got != l.tids[hiddenAt+3] {
			t.Errorf("%s: found %v, want %v", name, got, l.tids[hiddenAt+3])
		}
	}
}

func TestTIDsAreCheckedInTheBackground(t *testing.T) {
	t.Parallel()
	for _, ahead := range []int{0, 100} {
		synctest.Test(t, func(t *testing.T) {
			l := hiddenLog(3, ahead)
			path := l.save(t)
			s, _ := openCounted(t, path)
			put(t, s, hiddenLen, "new")
			closeNow(t, s) // the index must not claim that the tids are in order
			if s, _ = openCounted(t, path); filestorage.OrderKnown(s) {
				t.Fatal("the check has ended early")
			}
			time.Sleep(time.Hour)
			closeNow(t, s)
			s, _ = openCounted(t, path)
			if !filestorage.OrderKnown(s) {
				t.Error("the index does not record the result")
			}
			if got := firstFrom(t, s, l.tids[hiddenAt+2]+1); got != l.tids[hiddenAt+3] {
				t.Errorf("found %v, want %v", got, l.tids[hiddenAt+3])
			}
			closeNow(t, s)
		})
	}
}

// Commits continue as they did in Python, but no copy may seem complete, and no pack may run.
func TestHiddenGreatestTIDIsCoveredAtTheNextOpen(t *testing.T) {
	t.Parallel()
	l := hiddenLog(3, 10*hiddenLen)
	path := l.save(t)
	s, _ := openCounted(t, path)
	var failure error
	for _, err := range s.Iterate(t.Context(), 0, l.tids[hiddenLen-1]) {
		failure = err
	}
	wantErr[*storage.InvalidError](t, failure)
	wantErr[*storage.InvalidError](t, s.Pack(t.Context(), storage.PackOptions{Through: l.tids[10]}))
	restoreSized(t, s, risingTIDs(hiddenLen), 10)
	closeNow(t, s)
	s, _ = openCounted(t, path)
	want := append(l.tids, risingTIDs(hiddenLen), l.tids[hiddenAt+2]+1)
	if got, err := tidsFrom(t, s, 0, 0); err != nil || !slices.Equal(got, want) {
		t.Errorf("%d transactions (%v), want %d", len(got), err, len(want))
	}
}

func TestOutOfOrderTIDAfterPythonsIndexEndsTheCheckAtOpen(t *testing.T) {
	t.Parallel()
	l := hiddenLog(3, 10*hiddenLen)
	path := l.save(t)
	tids := append(slices.Clone(l.tids), l.tids[hiddenLen-1]-5)
	write(t, path, newRawLog(len(tids), 1000, func(i int) int {
		return int(binary.BigEndian.Uint64(l.data[l.at[i%hiddenLen]+23:]))
	}, func(i int) storage.TID { return tids[i] }).data)
	s, _ := openCounted(t, path)
	if last, err := s.LastTID(t.Context()); last != l.tids[hiddenAt+2]+1 {
		t.Errorf("LastTID is %v (%v)", last, err)
	}
}

func TestHiddenRenumberedTransactionIsReported(t *testing.T) {
	t.Parallel()
	l := hiddenLog(1, 0)
	binary.BigEndian.PutUint64(l.data[l.at[hiddenAt]+23+8:], uint64(l.tids[5]))
	path := l.save(t)
	for i := range 2 { // a restart does not turn it into an outage
		s, _ := openCounted(t, path)
		_, err := tidsFrom(t, s, 0, 0)
		wantErr[*storage.CorruptError](t, err)
		if !strings.Contains(fmt.Sprint(err), "zeoraid fs recover") {
			t.Errorf("no way out is named: %v", err)
		}
		wantErr[*storage.CorruptError](t, s.Pack(t.Context(), storage.PackOptions{Through: l.tids[10]}))
		put(t, s, storage.OID(hiddenLen+i), "new")
		closeNow(t, s)
	}
	if !bytes.HasPrefix(read(t, path), l.data) {
		t.Error("the file has changed")
	}
}
