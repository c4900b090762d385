package filestorage_test

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestIterateStartsAtAnyTID(t *testing.T) {
	t.Parallel()
	s := temp(t)
	var tids []storage.TID
	for i := range 50 {
		tids = append(tids, put(t, s, storage.OID(i%3), strings.Repeat("x", 1+i*i*7)))
	}
	for i, from := range tids {
		for _, first := range []storage.TID{from - 1, from, from + 1} {
			want := tids[i:]
			if first > from {
				want = tids[i+1:]
			}
			var got []storage.TID
			for txn, err := range s.Iterate(t.Context(), first, storage.MaxTID) {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, txn.TID)
			}
			if len(got) != len(want) || len(got) > 0 && got[0] != want[0] {
				t.Errorf("from %v: %d transactions, want %d", first, len(got), len(want))
			}
		}
	}
}

func TestTruncatedTransactionsAreSavedAsAStorage(t *testing.T) {
	t.Parallel()
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	first := put(t, s, 1, "one")
	second := put(t, s, 1, "two")
	want := mustDump(t, s)
	undone := undoTxn(t, s, second)
	undoTxn(t, s, undone)
	last := put(t, s, 2, "other")
	if err := s.TruncateAfter(t.Context(), second, last); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(mustDump(t, s), want); diff != "" {
		t.Errorf("after the cut (-got +want):\n%s", diff)
	}
	kept := openFor(t, s.Name()+".tr0", filestorage.Options{ReadOnly: true})
	if got := current(t, kept, 1); got != "two" {
		t.Errorf("object 1 is kept as %q, want the data that the undo repeats", got)
	}
	if tid, err := kept.LastTID(t.Context()); err != nil || tid != last {
		t.Errorf("the last one kept is %v (%v), want %v", tid, err, last)
	}
	again := put(t, s, 2, "other")
	if err := s.TruncateAfter(t.Context(), first, again); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(s.Name() + ".tr1"); err != nil {
		t.Error(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	r := openFor(t, s.Name(), filestorage.Options{})
	if tid, err := r.LastTID(t.Context()); err != nil || tid != first {
		t.Errorf("after reopening the last one is %v (%v), want %v", tid, err, first)
	}
}

// A pack breaks the chain of an object's revisions, so the state before a packed transaction must
// be found by a scan.
func TestCuttingIntoPackedTransactionsRebuildsTheIndex(t *testing.T) {
	t.Parallel()
	path := place(t, "packed.fs", "packed.fs.index")
	s := openFor(t, path, filestorage.Options{})
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.TruncateAfter(t.Context(), 0x03fb7b0100000000, last); err != nil {
		t.Fatal(err)
	}
	if got := current(t, s, 4); got != "four" {
		t.Errorf("object 4 is %q, want %q", got, "four")
	}
	if objects, _, err := s.Size(t.Context()); err != nil || objects != 1 {
		t.Errorf("%d objects (%v), want 1", objects, err)
	}
}

// One transaction undoes two, newest first. Each undo sees the result of the previous one.
func TestOneTransactionUndoesSeveral(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, "one")
	a := put(t, s, 1, "a")
	b := put(t, s, 1, "b")
	both := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return errors.Join(storage.Undo(t.Context(), txn, b), storage.Undo(t.Context(), txn, a))
	})
	if got := current(t, s, 1); got != "one" {
		t.Errorf("object 1 is %q, want %q", got, "one")
	}
	undoTxn(t, s, both)
	if got := current(t, s, 1); got != "b" {
		t.Errorf("object 1 is %q, want %q", got, "b")
	}
	_, err := commitErr(t, s, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, a) })
	if refused := wantErr[*storage.UndoError](t, err); refused.OID != 1 || refused.TID != a {
		t.Errorf("%v, want object 1 and %v", refused, a)
	}
	// Python also allows the undo if a different record has the same data.
	put(t, s, 1, "a")
	undoTxn(t, s, a)
	if got := current(t, s, 1); got != "one" {
		t.Errorf("object 1 is %q, want %q", got, "one")
	}
}

func TestCloseAbortsWhatIsVoted(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 1, "one")
	want := read(t, path)
	txn := begin(t, s, storage.Meta{})
	if err := txn.Store(t.Context(), 2, 0, []byte("two")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Finish(t.Context()); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("Finish = %v, want ErrClosed", err)
	}
	if !bytes.Equal(read(t, path), want) {
		t.Error("the voted transaction is in the file")
	}
}

// A process that stops between vote and finish leaves status 'c', and the next Open truncates the
// transaction.
func TestAVotedTransactionDoesNotSurviveACrash(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 1, "one")
	want := mustDump(t, s)
	txn := begin(t, s, storage.Meta{})
	if err := txn.Store(t.Context(), 2, 0, []byte("two")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	crashed := filepath.Join(t.TempDir(), "Data.fs")
	write(t, crashed, read(t, path))
	r := openFor(t, crashed, filestorage.Options{})
	if got := mustDump(t, r); got != want || r.Repaired() == nil {
		t.Errorf("repaired %+v:\n%s", r.Repaired(), got)
	}
}

// A file with an object at the end of the oid range stays usable.
func TestMaximumOIDLeavesTheStorageUsable(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	put(t, s, 7, "a usual one")
	tid := storage.TIDFromTime(time.Now().Add(time.Hour))
	txn, err := s.Begin(t.Context(), storage.Meta{TID: tid})
	if err == nil {
		err = txn.Restore(t.Context(), storage.Record{OID: math.MaxUint64, TID: tid, Data: []byte("the last one")})
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, again := range []bool{false, true} {
		if again {
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = openFor(t, path, filestorage.Options{})
		}
		if oids, err := s.NewOIDs(t.Context(), 1); err != nil || oids[0] != 8 {
			t.Errorf("new oids %v (%v), want 8", oids, err)
		}
	}
	n := 0
	for r, err := range s.CurrentRecords(t.Context(), math.MaxUint64) {
		if err != nil || r.OID != math.MaxUint64 {
			t.Errorf("%v (%v)", r.OID, err)
		}
		n++
	}
	if n != 1 {
		t.Errorf("%d records, want 1", n)
	}
}

func TestOIDsInAnyOrderAreListedInOrder(t *testing.T) {
	t.Parallel()
	s := temp(t)
	var want []string
	for i := range 600 {
		put(t, s, storage.OID(i*7919%600*100), fmt.Sprint(i))
		want = append(want, storage.OID(i*100).String())
	}
	var got []string
	for r, err := range s.CurrentRecords(t.Context(), 0) {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, r.OID.String())
	}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Errorf("(-got +want):\n%s", diff)
	}
}

// Python packed the file, so the revisions of object 4 do not form a chain. The revision that a
// restored record repeats must be found by a scan.
func TestRestoreIntoAPackedFileResolvesBackPointers(t *testing.T) {
	t.Parallel()
	s := openFor(t, place(t, "packed.fs", "packed.fs.index"), filestorage.Options{})
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	want := repeats(t, s)["0000000000000004@03fb7b0900000000"]
	if err := s.TruncateAfter(t.Context(), 0x03fb7b0800000000, last); err != nil {
		t.Fatal(err)
	}
	const tid = 0x03fb7b0900000000
	commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 4, TID: tid, Data: []byte("four"), DataTID: 0x03fb7b0100000000})
	})
	if got := repeats(t, s)["0000000000000004@03fb7b0900000000"]; got != want || want == "" {
		t.Errorf("the restored record repeats %q, want %q", got, want)
	}
}

// Otherwise, transactions written after the truncation could make the old index look valid.
func TestTruncationRemovesTheIndex(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{})
	first := put(t, s, 1, "one")
	last := put(t, s, 1, "two")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = openFor(t, path, filestorage.Options{})
	if _, err := os.Stat(path + ".index"); err != nil {
		t.Fatal(err)
	}
	if err := s.TruncateAfter(t.Context(), first, last); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path + ".index"); !os.IsNotExist(err) {
		t.Errorf("the index is still there (%v)", err)
	}
}

// The fsync of the last Finish may have failed, so Open must make its status durable before
// anything is appended.
func TestOpenMakesTheLastStatusDurable(t *testing.T) {
	t.Parallel()
	path := place(t, "undone.fs", "undone.fs.index")
	d := &disk{check: func(string, []byte) {}}
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File {
		d.File = f
		return d
	})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if len(d.unsynced) > 0 || len(d.durable) == 0 || d.durable[len(d.durable)-1] != ' ' {
		t.Errorf("Open wrote %q, left %d writes unsynced", bytes.Trim(d.durable, "\x00"), len(d.unsynced))
	}
	if !bytes.Equal(read(t, path), golden(t, "undone.fs")) {
		t.Error("the file changed")
	}
}

// On a full disk, the transaction fails and the storage stays usable.
func TestAFailedVoteLeavesTheFileAsItWas(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	plan := &filestorage.FailingFile{At: 1 << 30, Err: syscall.ENOSPC, Once: true, Short: true}
	s, err := filestorage.OpenWith(t.Context(), path, filestorage.Options{}, func(f filestorage.File) filestorage.File {
		plan.File = f
		return plan
	})
	if err != nil {
		t.Fatal(err)
	}
	put(t, s, 1, "one")
	want := read(t, path)
	plan.FailNext()
	_, err = commitErr(t, s, func(txn storage.Txn) error { return txn.Store(t.Context(), 2, 0, []byte("two")) })
	if !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("the vote returns %v, want ENOSPC", err)
	}
	if !bytes.Equal(read(t, path), want) {
		t.Error("a part of the transaction is in the file")
	}
	if got := current(t, s, 1); got != "one" {
		t.Errorf("object 1 is %q", got)
	}
	put(t, s, 2, "two, when there is space again")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// The sizes lie on both sides of the point from which the records are found through a map.
func TestASecondStoreOfAnObjectReplacesItsRecord(t *testing.T) {
	t.Parallel()
	for _, objects := range []storage.OID{3, 100} {
		s := temp(t)
		tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			for _, data := range []string{"first", "second"} {
				for oid := range objects {
					if err := txn.Store(t.Context(), oid, 0, []byte(data)); err != nil {
						return err
					}
				}
			}
			return nil
		})
		var next storage.OID
		for txn, err := range s.Iterate(t.Context(), tid, tid) {
			if err != nil {
				t.Fatal(err)
			}
			for r, err := range txn.Records {
				if err != nil || r.OID != next || string(r.Data) != "second" {
					t.Fatalf("record %d of %d is object %v with %q (%v)", uint64(next), uint64(objects), r.OID, r.Data, err)
				}
				next++
			}
		}
		if next != objects {
			t.Errorf("%d objects have %d records", uint64(objects), uint64(next))
		}
	}
}
