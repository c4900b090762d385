//go:build long

package filestorage_test

import (
	"bytes"
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// A damaged index is detected even if it is too large to compare with the file. Trusting it could
// lose an object, or move the next tid far into the future.
func TestAnIndexInWhichAByteHasChangedIsIgnored(t *testing.T) {
	t.Parallel()
	const objects = 5000
	s := openFor(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	for first := 0; first < objects; first += objects / 5 {
		commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			for i := range objects / 5 {
				if err := txn.Store(t.Context(), storage.OID(first+i), 0, []byte("x")); err != nil {
					return err
				}
			}
			return nil
		})
	}
	last, err := s.LastTID(t.Context())
	if err = errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	index, path := read(t, s.Name()+".index"), filepath.Join(t.TempDir(), "Data.fs")
	write(t, path, read(t, s.Name()))
	for i := len(index) - 1; i >= 0; i -= 401 {
		changed := bytes.Clone(index)
		changed[i] ^= 1
		write(t, path+".index", changed)
		s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync})
		n := 0
		for _, err := range s.CurrentRecords(t.Context(), 0) {
			if err != nil {
				t.Fatalf("byte %d of %d: %v", i, len(index), err)
			}
			n++
		}
		if now, err := s.LastTID(t.Context()); n != objects || now != last || err != nil {
			t.Fatalf("byte %d of %d: %d objects up to %v (%v), want %d up to %v", i, len(index), n, now, err, objects, last)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCopySpendsLittleOnSavingTheIndex(t *testing.T) {
	t.Parallel()
	const transactions, records = 31_000, 4
	var saves atomic.Int64
	s := savingStorage(t, 0, func(string, int64) { saves.Add(1) })
	for n := range transactions {
		commit(t, s, storage.Meta{TID: risingTIDs(n), Deferred: true}, func(txn storage.Txn) (err error) {
			for i := 0; i < records && err == nil; i++ {
				err = txn.Restore(t.Context(), storage.Record{OID: storage.OID(n*records + i), TID: risingTIDs(n), Data: []byte("small")})
			}
			return err
		})
	}
	if saves.Load() > 1 {
		t.Errorf("the index was saved %d times", saves.Load())
	}
	put(t, s, 0, "the first commit after the copy")
	testutil.Eventually(t, time.Minute, time.Millisecond, "a saved index", func() bool { return saves.Load() > 0 })
}
