package filestorage_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// followed returns a writer and a storage that follows its file.
func followed(t *testing.T) (w, r *filestorage.Storage) {
	t.Helper()
	w = openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	return w, openFor(t, w.Name(), filestorage.Options{ReadOnly: true})
}

func follow(t *testing.T, r *filestorage.Storage) {
	t.Helper()
	if err := r.Follow(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func wantSame(t *testing.T, r, w *filestorage.Storage) {
	t.Helper()
	if diff := cmp.Diff(mustDump(t, r), mustDump(t, w)); diff != "" {
		t.Errorf("the follower (-) is not as the writer (+):\n%s", diff)
	}
}

func TestFollowShowsWhatAWriterAppends(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	var got []storage.Invalidation
	n, err := storage.Can[storage.Notifier](r)
	if err != nil {
		t.Fatal(err)
	}
	cancel := n.Subscribe(func(inv storage.Invalidation) { got = append(got, inv) })
	follow(t, r)
	a := put(t, w, 1, "one")
	b := commit(t, w, storage.Meta{}, func(txn storage.Txn) error {
		if err := txn.Store(t.Context(), 2, 0, []byte("two")); err != nil {
			return err
		}
		return txn.Store(t.Context(), 3, 0, []byte("three"))
	})
	if last, err := r.LastTID(t.Context()); err != nil || last != 0 {
		t.Errorf("the last is %v (%v) before Follow", last, err)
	}
	follow(t, r)
	wantSame(t, r, w)
	want := []storage.Invalidation{{TID: a, OIDs: []storage.OID{1}}, {TID: b, OIDs: []storage.OID{2, 3}}}
	if diff := cmp.Diff(got, want); diff != "" {
		t.Errorf("invalidations (-got +want):\n%s", diff)
	}
	cancel()
	txn, _ := voted(t, w, 1, a, "voted")
	follow(t, r)
	if last, err := r.LastTID(t.Context()); err != nil || last != b {
		t.Errorf("the last is %v (%v), a transaction has only voted", last, err)
	}
	finish2, err := txn.Finish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	follow(t, r)
	wantSame(t, r, w)
	if last, err := r.LastTID(t.Context()); err != nil || last != finish2 || len(got) != 2 {
		t.Errorf("the last is %v (%v), %d invalidations", last, err, len(got))
	}
}

// The first transaction of an empty file determines its Python version.
func TestFollowLearnsWhichPythonWasFirst(t *testing.T) {
	t.Parallel()
	for _, python2 := range []bool{false, true} {
		w, r := followed(t)
		commit(t, w, storage.Meta{Python2: python2}, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 0, 0, []byte("root"))
		})
		follow(t, r)
		if got := storage.HoldsPython2(r); got != python2 {
			t.Errorf("Python 2 is %v, want %v", got, python2)
		}
	}
}

func TestOnlyAReadOnlyStorageFollows(t *testing.T) {
	t.Parallel()
	s := temp(t)
	wantErr[*storage.InvalidError](t, s.Follow(t.Context()))
	_, err := storage.Can[storage.Notifier](s)
	wantErr[*storage.UnsupportedError](t, err)
}

// The writer truncates transactions and commits shorter or longer ones.
func TestFollowNoticesACut(t *testing.T) {
	t.Parallel()
	for _, after := range []string{"", "x", "something much longer than what was there before"} {
		w, r := followed(t)
		first := put(t, w, 1, "one")
		last := put(t, w, 1, "two, rather long")
		follow(t, r)
		if err := w.TruncateAfter(t.Context(), first, last); err != nil {
			t.Fatal(err)
		}
		if after != "" {
			put(t, w, 2, after)
		}
		follow(t, r)
		wantSame(t, r, w)
	}
}

// A pack renames another file to the path. Iterators keep reading the old one.
func TestFollowNoticesAnotherFile(t *testing.T) {
	t.Parallel()
	w, r := followed(t)
	first := put(t, w, 1, "one")
	second := put(t, w, 2, "two")
	follow(t, r)
	var seen []storage.TID
	for txn, err := range r.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		if seen = append(seen, txn.TID); len(seen) == 1 {
			other := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
			put(t, other, 7, "seven")
			if err := os.Rename(other.Name(), r.Name()); err != nil {
				t.Fatal(err)
			}
			follow(t, r)
			wantSame(t, r, other)
		}
	}
	if diff := cmp.Diff(seen, []storage.TID{first, second}); diff != "" {
		t.Errorf("iterated (-got +want):\n%s", diff)
	}
	if got := current(t, r, 7); got != "seven" {
		t.Errorf("object 7 is %q", got)
	}
}
