package filefixture

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Open opens a storage that is closed when the test ends.
func Open(tb testing.TB, path string, opts filestorage.Options) *filestorage.Storage {
	tb.Helper()
	s, err := filestorage.Open(tb.Context(), path, opts)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := s.Close(); err != nil {
			tb.Error(err)
		}
	})
	return s
}

// Temp opens an empty storage that does not sync.
func Temp(t testing.TB) *filestorage.Storage {
	t.Helper()
	return Open(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
}

// Begin begins a transaction that is aborted when the test ends.
func Begin(t testing.TB, s storage.Storage, meta storage.Meta) storage.Txn {
	t.Helper()
	txn, err := s.Begin(t.Context(), meta)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = txn.Abort(context.Background()) })
	return txn
}

// Finish votes and finishes a transaction.
func Finish(tb testing.TB, txn storage.Txn) storage.TID {
	tb.Helper()
	if _, err := txn.Vote(tb.Context()); err != nil {
		tb.Fatal(err)
	}
	tid, err := txn.Finish(tb.Context())
	if err != nil {
		tb.Fatal(err)
	}
	return tid
}

// Commit commits what stage stages.
func Commit(t testing.TB, s storage.Storage, meta storage.Meta, stage func(txn storage.Txn) error) storage.TID {
	t.Helper()
	txn := Begin(t, s, meta)
	if err := stage(txn); err != nil {
		t.Fatal(err)
	}
	return Finish(t, txn)
}

// Put stores data as the new revision of oid.
func Put(t testing.TB, s storage.Storage, oid storage.OID, data string) storage.TID {
	t.Helper()
	return Commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return txn.Store(t.Context(), oid, SerialOf(t, s, oid), []byte(data))
	})
}

// SerialOf returns the current serial of oid, or 0 if it has none.
func SerialOf(t testing.TB, s storage.Storage, oid storage.OID) storage.TID {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if _, missing := errors.AsType[*storage.NotFoundError](err); err != nil && !missing {
		t.Fatal(err)
	}
	return rev.Serial
}

// Undo commits the undo of a transaction.
func Undo(t testing.TB, s storage.Storage, tid storage.TID) storage.TID {
	t.Helper()
	return Commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.Undo(t.Context(), txn, tid)
	})
}

// TransactionsIn reads every record, and returns the tids.
func TransactionsIn(t testing.TB, s storage.Storage) (tids []storage.TID) {
	t.Helper()
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
		}
		tids = append(tids, txn.TID)
	}
	return tids
}

// WantErr returns err as an E, and ends the test if it is none.
func WantErr[E error](t testing.TB, err error) E {
	t.Helper()
	got, ok := errors.AsType[E](err)
	if !ok {
		t.Fatalf("error %v (%T) is not a %T", err, err, got)
	}
	return got
}

// Current returns the current data of oid.
func Current(t testing.TB, s storage.Storage, oid storage.OID) string {
	t.Helper()
	rev, err := s.LoadBefore(t.Context(), oid, storage.MaxTID)
	if err != nil {
		t.Fatal(err)
	}
	return string(rev.Data)
}
