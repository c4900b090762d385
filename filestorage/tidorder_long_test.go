//go:build long

package filestorage_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Python's index does not record that tids step back.
func TestOutOfOrderTIDsInALongFileAreFound(t *testing.T) {
	t.Parallel()
	s := temp(t)
	now := time.Now().Add(-time.Hour)
	at := func(ahead time.Duration, objects int, data []byte) storage.TID {
		tid := storage.TIDFromTime(now.Add(ahead))
		return commit(t, s, storage.Meta{TID: tid, StepsBack: true}, func(txn storage.Txn) error {
			for i := range objects {
				if err := txn.Restore(t.Context(), storage.Record{OID: storage.OID(i), TID: tid, Data: data}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	at(0, 1, bytes.Repeat([]byte("x"), 64<<20))
	future := at(24*time.Hour, 1, []byte("y"))
	at(time.Minute, 300, []byte("z"))
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.Rename(s.Name(), path); err != nil {
		t.Fatal(err)
	}
	index := read(t, s.Name()+".index")
	write(t, path+".index", index[:bytes.Index(index, []byte("sum:"))])
	all := func(s storage.Storage) (n int, err error) {
		for _, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
			if err != nil {
				return n, err
			}
			n++
		}
		return n, nil
	}
	first := openFor(t, path, filestorage.Options{})
	if n, err := all(first); n != 4 || err != nil {
		t.Errorf("%d transactions (%v), want 3 and the one that covers them", n, err)
	}
	for txn, err := range first.Iterate(t.Context(), future+1, storage.MaxTID) {
		if err != nil || txn.TID > future {
			t.Errorf("iteration after %v returned %v (%v), want the next transaction in the file", future, txn, err)
		}
		break
	}
	if last, err := first.LastTID(t.Context()); last <= future {
		t.Errorf("LastTID is %v (%v), want a later one than %v", last, err, future)
	}
}
