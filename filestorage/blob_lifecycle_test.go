package filestorage_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestOpenRemovesOnlyOurTemporaryBlobs(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	mkdir(t, path+".blobs/tmp")
	for _, name := range []string{".layout", "tmp/raidstorage-12.tmp", "tmp/BUCq1w2", "tmp/raidstorage-x"} {
		write(t, filepath.Join(path+".blobs", name), []byte("bushy"))
	}
	openBlobs(t, path, filestorage.Options{})
	want := []string{".layout", "tmp/BUCq1w2", "tmp/raidstorage-x"}
	if diff := cmp.Diff(filesIn(t, path+".blobs"), want); diff != "" {
		t.Error(diff)
	}
}

// A transaction that ends in any way other than a commit leaves no file behind.
func TestUncommittedTransactionsLeaveNoBlob(t *testing.T) {
	t.Parallel()
	vote := func(t *testing.T, txn storage.Txn) {
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for name, end := range map[string]func(*testing.T, *filestorage.Storage, storage.Txn){
		"abort":            func(t *testing.T, _ *filestorage.Storage, txn storage.Txn) { mustAbort(t, txn) },
		"abort after vote": func(t *testing.T, _ *filestorage.Storage, txn storage.Txn) { vote(t, txn); mustAbort(t, txn) },
		"close":            func(*testing.T, *filestorage.Storage, storage.Txn) {},
		"close after vote": func(t *testing.T, _ *filestorage.Storage, txn storage.Txn) { vote(t, txn) },
		"failed vote": func(t *testing.T, s *filestorage.Storage, txn storage.Txn) {
			put(t, s, 2, "later")
			if err := txn.CheckCurrent(t.Context(), 2, 1); err != nil {
				t.Fatal(err)
			}
			_, err := txn.Vote(t.Context())
			wantErr[*storage.ReadConflictError](t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s, dir := tempBlobs(t, filestorage.Options{})
			kept := putBlob(t, s, 1, "one")
			put(t, s, 2, "two")
			putBlob(t, s, 3, "three")
			undoable := putBlob(t, s, 3, "tre")
			want := filesIn(t, dir)
			txn := begin(t, s, storage.Meta{})
			for _, content := range []string{"replaced", "never"} {
				err := storage.StoreBlob(t.Context(), txn, 1, kept, []byte(blobRecord), strings.NewReader(content))
				if err != nil {
					t.Fatal(err)
				}
			}
			if err := storage.Undo(t.Context(), txn, undoable); err != nil {
				t.Fatal(err)
			}
			end(t, s, txn)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(filesIn(t, dir), want); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func mustAbort(t testing.TB, txn storage.Txn) {
	t.Helper()
	if err := txn.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestLastStoreOfABlobWins(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return errors.Join(
			storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("first")),
			storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("last")),
			storage.StoreBlob(t.Context(), txn, 2, 0, []byte(blobRecord), strings.NewReader("replaced")),
			txn.Store(t.Context(), 2, 0, []byte("no blob")))
	})
	wantBlob(t, s, 1, tid, "last")
	wantNoBlob(t, s, 2, tid)
	if diff := cmp.Diff(filesIn(t, dir), []string{".layout", bushyPath(1, tid)}); diff != "" {
		t.Error(diff)
	}
}

// openers returns, for each record of the log, the result of opening its blob.
func openers(t testing.TB, s *filestorage.Storage) (all []string) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for rec, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			all = append(all, opened(t, rec))
		}
	}
	return all
}

func opened(t testing.TB, rec storage.Record) string {
	t.Helper()
	if rec.OpenBlob == nil {
		return "-"
	}
	content, err := readAll(rec.OpenBlob(t.Context()))
	if missing, ok := errors.AsType[*storage.NotFoundError](err); ok && missing.OID == rec.OID && missing.Serial == rec.TID {
		return "missing"
	}
	if err != nil {
		t.Fatal(err)
	}
	return content
}

func TestIterationOpensBlobsAndReportsMissingOnes(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": func(testing.TB, string) {}, "lawn": lawn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "Data.fs")
			prepare(t, path+".blobs")
			s := openBlobs(t, path, filestorage.Options{Durability: filestorage.NoSync})
			putBlob(t, s, 1, "one")
			put(t, s, 2, "plain")
			put(t, s, 1<<40, "far")
			commit(t, s, storage.Meta{}, func(txn storage.Txn) error { // not a blob class
				return storage.StoreBlob(t.Context(), txn, 3, 0, []byte("any"), strings.NewReader("three"))
			})
			lost := putBlob(t, s, 4, "four")
			lostPath, err := s.BlobPath(t.Context(), 4, lost)
			if err := errors.Join(err, os.Remove(lostPath)); err != nil {
				t.Fatal(err)
			}
			undone := undoTxn(t, s, putBlob(t, s, 1, "uno"))
			if diff := cmp.Diff(openers(t, s), []string{"one", "-", "-", "three", "missing", "uno", "one"}); diff != "" {
				t.Error(diff)
			}
			var current []string
			for rec, err := range s.CurrentRecords(t.Context(), 0) {
				if err != nil {
					t.Fatal(err)
				}
				current = append(current, opened(t, rec))
			}
			if diff := cmp.Diff(current, []string{"one", "-", "three", "missing", "-"}); diff != "" {
				t.Error(diff)
			}
			wantBlob(t, s, 1, undone, "one")
			wantNoBlob(t, s, 4, lost)
			changed := putBlob(t, s, 4, "quattro")
			txn := begin(t, s, storage.Meta{})
			if err := storage.Undo(t.Context(), txn, changed); err != nil {
				t.Fatal(err)
			}
			_, err = txn.Vote(t.Context())
			if refused := wantErr[*storage.UndoError](t, err); refused.TID != changed || refused.OID != 4 {
				t.Errorf("undo to a missing blob: %v", refused)
			}
		})
	}
}

// A blob file of an uncommitted transaction is invisible, even to a later transaction with its tid.
func TestOrphanBlobsFromACrashAreInvisible(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	first := putBlob(t, s, 1, "one")
	put(t, s, 2, "plain")
	later := first + 1<<40
	for _, oid := range []byte{1, 2, 3} {
		name := filepath.Join(dir, bushyPath(oid, later))
		mkdir(t, filepath.Dir(name))
		write(t, name, []byte("orphan"))
		wantNoBlob(t, s, storage.OID(oid), later)
	}
	commit(t, s, storage.Meta{TID: later}, func(txn storage.Txn) error {
		return errors.Join(
			txn.Restore(t.Context(), storage.Record{OID: 1, TID: later, Data: []byte(blobRecord), OpenBlob: blobOf("right")}),
			txn.Restore(t.Context(), storage.Record{OID: 2, TID: later, Data: []byte("plain")}))
	})
	if diff := cmp.Diff(openers(t, s), []string{"one", "-", "right", "-"}); diff != "" {
		t.Error(diff)
	}
	wantNoBlob(t, s, 3, later)
}

// The storage caches which objects have blob directories. The cache must include new blobs, must
// not survive a reopen, and must not hide the blobs of a lawn.
func TestOrphanBlobsAreInvisibleDespiteTheDirectoryCache(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(testing.TB, string){"bushy": func(testing.TB, string) {}, "lawn": lawn} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "Data.fs")
			prepare(t, path+".blobs")
			s := openBlobs(t, path, filestorage.Options{})
			restore := func(oid storage.OID, tid storage.TID) {
				t.Helper()
				commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
					return txn.Restore(t.Context(), storage.Record{OID: oid, TID: tid, Data: []byte("plain")})
				})
			}
			orphan := func(oid storage.OID, tid storage.TID) {
				t.Helper()
				folder, err := s.BlobFolder(oid)
				if err != nil {
					t.Fatal(err)
				}
				write(t, filepath.Join(folder, filepath.Base(bushyPath(byte(oid), tid))), []byte("orphan"))
			}
			first := put(t, s, 9, "plain")
			restore(1, first+1<<20) // no object in this range has a directory
			first = putBlob(t, s, 2, "two")
			putBlob(t, s, 3, "three")
			for i, oid := range []storage.OID{2, 3} {
				later := first + storage.TID(i+1)<<40
				orphan(oid, later)
				restore(oid, later)
				wantNoBlob(t, s, oid, later)
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			s = openBlobs(t, path, filestorage.Options{})
			later := first + 3<<40
			orphan(2, later)
			restore(2, later)
			wantNoBlob(t, s, 2, later)
		})
	}
}

// A blob directory that is briefly unmounted must not be cached as empty.
func TestOrphanBlobsAreInvisibleAfterARemount(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	first := put(t, s, 1, "plain")
	later := first + 1<<40
	orphan := filepath.Join(dir, bushyPath(1, later))
	mkdir(t, filepath.Dir(orphan))
	write(t, orphan, []byte("orphan"))
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	restore := func(oid storage.OID, tid storage.TID) {
		t.Helper()
		commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: oid, TID: tid, Data: []byte("plain")})
		})
	}
	move(dir, dir+".gone")
	restore(2, later-1)
	move(dir+".gone", dir)
	restore(1, later)
	wantNoBlob(t, s, 1, later)
}

// CurrentRecords caches which objects have a directory, but sees blobs that are committed during
// the iteration.
func TestCurrentRecordsSeeConcurrentlyCommittedBlobs(t *testing.T) {
	t.Parallel()
	s, _ := tempBlobs(t, filestorage.Options{})
	const objects, at = 20, 15 // enough objects to make it scan the directory
	want := slices.Repeat([]string{"-"}, objects)
	for oid := range storage.OID(objects) {
		put(t, s, oid, "plain")
	}
	var got []string
	for rec, err := range s.CurrentRecords(t.Context(), 0) {
		if err != nil {
			t.Fatal(err)
		}
		if got = append(got, opened(t, rec)); rec.OID != at-1 {
			continue
		}
		serial := serialOf(t, s, at) // its class does not reveal that it is a blob
		commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, at, serial, []byte("plain"), strings.NewReader("later"))
		})
	}
	if want[at] = "later"; !cmp.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// CurrentRecords also sees a blob that is repaired during the iteration, even in a new directory.
func TestCurrentRecordsSeeConcurrentlyRepairedBlobs(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	const objects, at = 20, 15
	for oid := range storage.OID(objects) {
		tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			if oid != at {
				return txn.Store(t.Context(), oid, 0, []byte("plain"))
			}
			return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("plain"), strings.NewReader("blob"))
		})
		if oid == at {
			if err := os.RemoveAll(filepath.Dir(filepath.Join(dir, bushyPath(at, tid)))); err != nil {
				t.Fatal(err)
			}
		}
	}
	lost := serialOf(t, s, at)
	got := ""
	for rec, err := range s.CurrentRecords(t.Context(), 0) {
		if err != nil {
			t.Fatal(err)
		}
		switch rec.OID {
		case at - 1:
			staged, err := s.StageBlob(t.Context(), at, lost, blobSum(t, "blob"), strings.NewReader("blob"))
			if err != nil {
				t.Fatal(err)
			}
			if _, err := staged.Place(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
		case at:
			got = opened(t, rec)
		}
	}
	if got != "blob" {
		t.Errorf("the repaired blob is %q", got)
	}
}

func TestTruncationSavesTheBlobsOfRemovedTransactions(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	first := putBlob(t, s, 1, "one")
	second := putBlob(t, s, 1, "two")
	last := undoTxn(t, s, putBlob(t, s, 2, "other"))
	if err := s.TruncateAfter(t.Context(), first, last); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(filesIn(t, dir), []string{".layout", bushyPath(1, first)}); diff != "" {
		t.Error(diff)
	}
	wantNoBlob(t, s, 1, second)
	kept := openBlobs(t, s.Name()+".tr0", filestorage.Options{})
	if diff := cmp.Diff(openers(t, kept), []string{"two", "other", "-"}); diff != "" {
		t.Error(diff)
	}
	for txn, err := range kept.Iterate(t.Context(), 0, storage.MaxTID) { // copies the transactions back
		if err != nil {
			t.Fatal(err)
		}
		commit(t, s, txn.Meta, func(to storage.Txn) error {
			for rec, err := range txn.Records {
				if err := errors.Join(err, to.Restore(t.Context(), rec)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	wantBlob(t, s, 1, second, "two")
}

func TestPackMovesBlobsToTheOldDirectoryOrRemovesThem(t *testing.T) {
	t.Parallel()
	for _, drop := range []bool{false, true} {
		s, dir := tempBlobs(t, filestorage.Options{PackDropOld: drop})
		putBlob(t, s, 0, "root")
		first := putBlob(t, s, 1, "one")
		garbage := putBlob(t, s, 2, "garbage")
		second := putBlob(t, s, 1, "two")
		undoTxn(t, s, putBlob(t, s, 1, "three"))
		foreign := bushyPath(9, first) // belongs to no transaction of this database
		mkdir(t, filepath.Dir(filepath.Join(dir, foreign)))
		write(t, filepath.Join(dir, foreign), []byte("?"))
		before := filesIn(t, dir)
		open, err := s.OpenBlob(t.Context(), 2, garbage)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Pack(t.Context(), storage.PackOptions{Through: second, GC: true}); err != nil {
			t.Fatal(err)
		}
		if got, err := readAll(open, nil); got != "garbage" {
			t.Errorf("a blob that was open reads %q, %v", got, err)
		}
		gone := []string{bushyPath(1, first), bushyPath(2, garbage)}
		want := slices.DeleteFunc(slices.Clone(before), func(name string) bool { return slices.Contains(gone, name) })
		if diff := cmp.Diff(filesIn(t, dir), want); diff != "" {
			t.Errorf("drop %v: %s", drop, diff)
		}
		if _, err := os.Stat(filepath.Join(dir, filepath.Dir(gone[1]))); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the directory of garbage is there: %v", err)
		}
		if drop {
			if _, err := os.Stat(dir + ".old"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("there is an old directory: %v", err)
			}
			continue
		}
		old := slices.DeleteFunc(before, func(name string) bool { return name == foreign })
		if diff := cmp.Diff(filesIn(t, dir+".old"), old); diff != "" {
			t.Error(diff)
		}
	}
}
