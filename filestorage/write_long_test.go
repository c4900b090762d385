//go:build long

package filestorage_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestLargeTransactionsGoThroughATemporaryFile(t *testing.T) {
	t.Parallel()
	s := temp(t)
	const size = filestorage.SpillAfter/4 + 1
	large := func(i int) []byte { return bytes.Repeat([]byte{byte('a' + i)}, size) }
	commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
		for i := range 8 {
			if err := txn.Store(t.Context(), storage.OID(i), 0, large(i)); err != nil {
				return err
			}
		}
		return nil
	})
	aborted := begin(t, s, storage.Meta{})
	for i := range 8 {
		if err := aborted.Store(t.Context(), storage.OID(100+i), 0, large(i)); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 8 {
		if got := current(t, s, storage.OID(i)); got != string(large(i)) {
			t.Errorf("object %d is wrong: %d bytes", i, len(got))
		}
	}
	for _, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
	}
	names, err := os.ReadDir(filepath.Dir(s.Name()))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if !slices.Contains([]string{"Data.fs", "Data.fs.lock", "Data.fs.index", "Data.fs.index.index_tmp"}, name.Name()) {
			t.Errorf("there is %v", name)
		}
	}
}
