package filestorage_test

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// A recovery that fills a new data file brings a record without its blob, as the others have lost that.
// The directory still has it. The same goes for a record that repeats an earlier one.
func TestTheLastCopyOfABlobStays(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	first := put(t, s, 9, "plain")
	one, two := first+1<<40, first+2<<40
	mkdir(t, filepath.Dir(filepath.Join(dir, bushyPath(1, one))))
	write(t, filepath.Join(dir, bushyPath(1, one)), []byte("one"))
	write(t, filepath.Join(dir, bushyPath(1, two)), []byte("two"))
	for _, rec := range []storage.Record{{TID: one}, {TID: two, DataTID: one}} {
		rec.OID, rec.Data = 1, []byte(blobRecord)
		commit(t, s, storage.Meta{TID: rec.TID}, func(txn storage.Txn) error { return txn.Restore(t.Context(), rec) })
	}
	wantBlob(t, s, 1, one, "one")
	wantBlob(t, s, 1, two, "two")
}
