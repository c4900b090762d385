package filestorage_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const day = 24 * time.Hour

// outOfOrderFile writes a file in which a clock was a year ahead for one transaction, and
// returns its path and the tids in the order of the file.
func outOfOrderFile(t testing.TB) (string, []storage.TID) {
	t.Helper()
	s, tids := outOfOrderCopy(t, 0, 0, 365*day, 0, 0, 0)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, s.Name())) // leaves out the index of the copy
	return path, tids
}

// outOfOrderCopy returns a copied log with one transaction per minute, and its tids. ahead gives the
// clock's offset at each transaction. Each changes object 0 and creates a new object, numbered from
// 1.
func outOfOrderCopy(t testing.TB, ahead ...time.Duration) (*filestorage.Storage, []storage.TID) {
	t.Helper()
	now := time.Now().Add(-time.Hour)
	s := temp(t)
	var tids []storage.TID
	for i, ahead := range ahead {
		tid := storage.TIDFromTime(now.Add(time.Duration(i)*time.Minute + ahead))
		tids = append(tids, tid)
		commit(t, s, storage.Meta{TID: tid, StepsBack: true, Description: fmt.Append(nil, "transaction ", i)}, func(txn storage.Txn) error {
			for _, oid := range []storage.OID{0, storage.OID(i + 1)} {
				rec := storage.Record{OID: oid, TID: tid, Data: []byte(storagetest.Pickled(fmt.Sprint(i), 1, 2, 3, 4, 5, 6))}
				if err := txn.Restore(t.Context(), rec); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return s, tids
}

// wantAllTransactions checks that s has all the transactions, and returns the last tid.
func wantAllTransactions(t testing.TB, s storage.Storage, tids []storage.TID) storage.TID {
	t.Helper()
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var got []storage.TID
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		if txn.TID > last {
			t.Errorf("transaction %v is later than LastTID, %v", txn.TID, last)
		}
		got = append(got, txn.TID)
	}
	if len(got) < len(tids) || !cmp.Equal(got[:len(tids)], tids) {
		t.Errorf("iterated %v, want %v first", got, tids)
	}
	for i, tid := range tids {
		rev, err := s.LoadBefore(t.Context(), storage.OID(i+1), last+1)
		if err != nil || rev.Serial != tid {
			t.Errorf("object %d: serial %v, want %v (%v)", i+1, rev.Serial, tid, err)
		}
	}
	rev, err := s.LoadBefore(t.Context(), 0, last+1)
	if err != nil || rev.Serial != tids[len(tids)-1] {
		t.Errorf("object 0: serial %v, want that of the last transaction of the file (%v)", rev.Serial, err)
	}
	return last
}

func TestFileWithOutOfOrderTIDsIsServedUnchanged(t *testing.T) {
	t.Parallel()
	for _, index := range []bool{false, true} {
		t.Run(fmt.Sprint("index=", index), func(t *testing.T) {
			t.Parallel()
			path, tids := outOfOrderFile(t)
			before := read(t, path)
			if index { // Python's index does not record that tids step back
				s := openFor(t, path, filestorage.Options{})
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
				saved := read(t, path+".index")
				positions, _, err := filestorage.ReadIndex(bytes.NewReader(saved), int64(len(saved)))
				var b bytes.Buffer
				if err := errors.Join(err, filestorage.WriteIndex(&b, positions, int64(len(before)))); err != nil {
					t.Fatal(err)
				}
				write(t, path, before)
				write(t, path+".index", b.Bytes())
			}
			greatest := tids[2]
			for range 3 {
				s := openFor(t, path, filestorage.Options{})
				last := wantAllTransactions(t, s, tids)
				if last < greatest {
					t.Errorf("LastTID %v is not later than %v", last, greatest)
				}
				greatest = put(t, s, 100, "new")
				if greatest <= last {
					t.Errorf("the new tid %v is not later than %v", greatest, last)
				}
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}
			if got := read(t, path); string(got[:len(before)]) != string(before) {
				t.Error("the transactions of the file have changed")
			}
			ro := openFor(t, path, filestorage.Options{ReadOnly: true})
			wantAllTransactions(t, ro, tids)
		})
	}
}

func TestReadOnlyFileWithOutOfOrderTIDsShowsAllTransactions(t *testing.T) {
	t.Parallel()
	path, tids := outOfOrderFile(t)
	wantAllTransactions(t, openFor(t, path, filestorage.Options{ReadOnly: true}), tids)
}

// A recovery knows only the target's last tid. The resumed copy must equal the original.
// An operator has restored the data file, and left the index of the previous one.
func TestRejectedIndexDoesNotAddACoveringTransaction(t *testing.T) {
	t.Parallel()
	other, _ := outOfOrderCopy(t, 0, 0, 365*day, 0)
	l := newRawLog(20, 1000, newObjects, risingTIDs)
	path := l.save(t)
	if err := other.Close(); err != nil {
		t.Fatal(err)
	}
	write(t, path+".index", read(t, other.Name()+".index"))
	s, _ := openCounted(t, path)
	if last, err := s.LastTID(t.Context()); err != nil || last != l.tids[19] {
		t.Errorf("the log ends with %v (%v), want %v", last, err, l.tids[19])
	}
}

func TestCopyOfALogWithOutOfOrderTIDsResumes(t *testing.T) {
	t.Parallel()
	path, tids := outOfOrderFile(t)
	plain := filestorage.Options{Durability: filestorage.NoSync} // without checksums
	source := openFor(t, path, plain)
	end := wantAllTransactions(t, source, tids)
	to := filepath.Join(t.TempDir(), "Data.fs")
	for n := 0; ; n++ {
		target := openFor(t, to, plain)
		last, err := target.LastTID(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if last == end {
			wantAllTransactions(t, target, tids)
			if err := target.Close(); err != nil {
				t.Fatal(err)
			}
			break
		}
		if n > len(tids)+1 {
			t.Fatalf("the copy does not come to an end: it is at %v", last)
		}
		for txn, err := range source.Iterate(t.Context(), last+1, end) {
			if err != nil {
				t.Fatal(err)
			}
			commit(t, target, txn.Meta, func(out storage.Txn) error {
				for r, err := range txn.Records {
					if err := errors.Join(err, out.Restore(t.Context(), r)); err != nil {
						return err
					}
				}
				return nil
			})
			break
		}
		if err := target.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if string(read(t, to)) != string(read(t, path)) {
		t.Error("the copy differs from the file")
	}
	if s := openFor(t, to, filestorage.Options{}); wantAllTransactions(t, s, tids) != end {
		t.Error("opening the whole copy has changed it")
	}
	if _, err := os.Lstat(to + ".copying"); err == nil {
		t.Error("the mark of a copy is left")
	}
}

// A recovery from the copy requests the transactions after a given one.
func TestCopyWithOutOfOrderTIDsIteratesFromAnyTransaction(t *testing.T) {
	t.Parallel()
	s, tids := outOfOrderCopy(t, 0, 365*day, 0, 0, 400*day, 0, 0)
	for _, when := range []string{"copied", "opened again"} {
		for i, tid := range tids {
			var got []storage.TID
			for txn, err := range s.Iterate(t.Context(), tid+1, storage.MaxTID) {
				if err != nil {
					t.Fatal(err)
				}
				got = append(got, txn.TID)
			}
			if want := tids[i+1:]; !slices.Equal(got, want) {
				t.Errorf("%s: after transaction %d come %v, want %v", when, i, got, want)
			}
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = openFor(t, s.Name(), filestorage.Options{})
	}
}

// withOldMark returns the index with the trailer that earlier versions wrote.
func withOldMark(t testing.TB, index []byte, least, peak, greatest storage.TID) []byte {
	t.Helper()
	at := bytes.Index(index, []byte("sum:")) // earlier versions wrote no checksum
	if at < 0 || !bytes.Contains(index[at:], []byte("tids that step back")) {
		t.Fatal("the index does not record out-of-order tids")
	}
	b := append(index[:at:at], "tids that step back: "...)
	for _, tid := range []storage.TID{least, peak, greatest} {
		b = binary.BigEndian.AppendUint64(b, uint64(tid))
	}
	return b
}

// An earlier version's index of such a copy records only the first peak.
func TestTIDPeakMissingFromAnOldIndexIsFound(t *testing.T) {
	t.Parallel()
	made, tids := outOfOrderCopy(t, 0, 365*day, 0, 0, 400*day, 0, 0)
	if err := made.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, made.Name()))
	write(t, path+".index", withOldMark(t, read(t, made.Name()+".index"), tids[2], tids[1], tids[1]))
	s := openFor(t, path, filestorage.Options{})
	wantAllTransactions(t, s, tids)
	if tid := put(t, s, 100, "new"); tid <= tids[4] {
		t.Errorf("the new tid %v is not later than %v", tid, tids[4])
	}
}

func TestTheIndexOfAnEarlierVersionIsUsedWhereTIDsRise(t *testing.T) {
	t.Parallel()
	s := temp(t)
	put(t, s, 1, "one")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	index := withOldMark(t, read(t, s.Name()+".index"), 0, 0, 0)
	write(t, s.Name()+".index", index)
	s = openFor(t, s.Name(), filestorage.Options{})
	if !bytes.Equal(read(t, s.Name()+".index"), index) { // a full scan would produce the same trailer
		t.Error("the index was rewritten")
	}
}

func TestOutOfOrderTIDsAreNotDamage(t *testing.T) {
	t.Parallel()
	path, tids := outOfOrderFile(t)
	report, err := filestorage.Check(t.Context(), path, filestorage.InspectOptions{})
	if err != nil || report.Findings != 0 || report.Warnings != 1 {
		t.Errorf("Check: %+v (%v), want one warning", report, err)
	}
	fresh := filepath.Join(t.TempDir(), "Data.fs")
	if _, err := filestorage.Recover(t.Context(), path, fresh, filestorage.InspectOptions{}); err != nil {
		t.Fatal(err)
	}
	if string(read(t, fresh)) != string(read(t, path)) {
		t.Error("the recovered file differs")
	}
	s := openFor(t, fresh, filestorage.Options{})
	last := wantAllTransactions(t, s, tids)
	if err := s.Pack(t.Context(), storage.PackOptions{Through: tids[4], GC: true}); err != nil {
		t.Fatal(err)
	}
	for i := range tids {
		rev, err := s.LoadBefore(t.Context(), storage.OID(i+1), last+1)
		if err != nil || rev.Serial != tids[i] {
			t.Errorf("packed: object %d has serial %v, want %v (%v)", i+1, rev.Serial, tids[i], err)
		}
	}
	infos, err := s.History(t.Context(), 0, 10)
	if err != nil || len(infos) != 2 {
		t.Errorf("packed: %d revisions of object 0 (%v), want the last two", len(infos), err)
	}
	put(t, s, 100, "goes on")
}

// A faulty script may have committed such a tid with Python, or with an earlier version.
func TestRecoverFixesATIDAtTheEndOfTheRange(t *testing.T) {
	t.Parallel()
	s := temp(t)
	first := put(t, s, 1, storagetest.Pickled("one"))
	second := put(t, s, 2, storagetest.Pickled("two"))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	data := string(read(t, s.Name()))
	for i, far := range []storage.TID{storage.MaxTID - 1, 1<<64 - 2} {
		old, b := second.Bytes(), far.Bytes()
		bad, fresh := filepath.Join(t.TempDir(), "Data.fs"), filepath.Join(t.TempDir(), "Data.fs")
		write(t, bad, []byte(strings.ReplaceAll(data, string(old[:]), string(b[:]))))
		var found []string
		_, err := filestorage.Recover(t.Context(), bad, fresh, filestorage.InspectOptions{Found: func(f filestorage.Finding) { found = append(found, f.Kind) }})
		if err != nil || len(found) == 0 {
			t.Fatalf("Recover found %v (%v)", found, err)
		}
		r := openFor(t, fresh, filestorage.Options{})
		rev, err := r.LoadBefore(t.Context(), 2, storage.MaxTID)
		if err != nil || rev.Serial != first+1 {
			t.Errorf("%d: the object has serial %v, want %v (%v)", i, rev.Serial, first+1, err)
		}
		if tid := put(t, r, 3, storagetest.Pickled("three")); tid > storage.TIDFromTime(time.Now().Add(time.Hour)) {
			t.Errorf("the next tid is %v", tid)
		}
	}
}

// copiedByZODB writes the file that ZODB's copyTransactionsFrom produces from a log whose clock was
// once ahead. The transaction that stepped back has a new tid, but its records keep the old one.
// The index looks valid.
func copiedByZODB(t testing.TB) (path string, objects int) {
	t.Helper()
	s, tids := outOfOrderCopy(t, 0, day, 0, 2*day)
	objects = 300
	commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		for i := range objects {
			if err := txn.Store(t.Context(), storage.OID(100+i), 0, []byte(storagetest.Pickled("x"))); err != nil {
				return err
			}
		}
		return nil
	})
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	path = filepath.Join(t.TempDir(), "Data.fs")
	old, fresh := tids[2].Bytes(), (tids[1] + 1).Bytes()
	write(t, path, bytes.Replace(read(t, s.Name()), old[:], fresh[:], 1)) // the header comes first
	index, _, _ := bytes.Cut(read(t, s.Name()+".index"), []byte("sum:"))
	write(t, path+".index", index)
	return path, len(tids) + 1 + objects
}

// The file must be refused now, rather than when it is copied or its index is lost.
func TestAFileThatZODBHasRenumberedIsRefusedAtOnce(t *testing.T) {
	t.Parallel()
	path, objects := copiedByZODB(t)
	data, index := read(t, path), read(t, path+".index")
	for _, readOnly := range []bool{false, true} {
		s, err := filestorage.Open(t.Context(), path, filestorage.Options{ReadOnly: readOnly})
		if err == nil {
			t.Fatalf("Open accepted a renumbered file (Close: %v)", s.Close())
		}
		wantErr[*storage.CorruptError](t, err)
		if !strings.Contains(err.Error(), "zeoraid fs recover") {
			t.Errorf("no way out is named: %v", err)
		}
	}
	if !bytes.Equal(read(t, path), data) || !bytes.Equal(read(t, path+".index"), index) {
		t.Error("the files have changed")
	}
	fresh, _, report, err := salvage(t, path, filestorage.InspectOptions{})
	if err != nil || report.LostBytes != 0 || report.Objects != int64(objects) {
		t.Errorf("Recover: %+v (%v), want %d objects", report, err, objects)
	}
	put(t, openFor(t, fresh, filestorage.Options{}), 1000, "goes on")
}

// Truncated transactions must not constrain the tids of their replacements.
func TestCopyWithOutOfOrderTIDsCanBeRolledBack(t *testing.T) {
	t.Parallel()
	path, tids := outOfOrderFile(t)
	s := openFor(t, path, filestorage.Options{})
	common := wantAllTransactions(t, s, tids)
	put(t, s, 100, "only here")
	put(t, s, 100, "only here, again")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = openFor(t, path, filestorage.Options{})
	last, err := s.LastTID(t.Context())
	if err == nil {
		err = s.TruncateAfter(t.Context(), common, last)
	}
	if err != nil {
		t.Fatal(err)
	}
	commit(t, s, storage.Meta{TID: common + 1}, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{OID: 100, TID: common + 1, Data: []byte("of the others")})
	})
	if got := current(t, s, 100); got != "of the others" {
		t.Errorf("the object is %q", got)
	}
	wantAllTransactions(t, s, tids)
}
