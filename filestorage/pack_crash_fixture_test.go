package filestorage_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// packable fills a database with everything that a pack must handle, and returns the pack time.
func packable(t *testing.T, s *filestorage.Storage) storage.TID {
	t.Helper()
	put(t, s, 0, storagetest.Pickled("root", 1, 2, 10, 11, 12, 13, 14, 15))
	for oid := range storage.OID(6) { // more than one buffer
		put(t, s, 10+oid, storagetest.Pickled(string(bytes.Repeat([]byte("long "), 12_000))))
	}
	put(t, s, 1, storagetest.Pickled("one"))
	put(t, s, 2, storagetest.Pickled("two", 1))
	put(t, s, 3, storagetest.Pickled("garbage", 4))
	put(t, s, 4, storagetest.Pickled(string(bytes.Repeat([]byte("long garbage "), 4000))))
	put(t, s, 1, storagetest.Pickled(string(bytes.Repeat([]byte("long "), 12_000))))
	changed := put(t, s, 2, storagetest.Pickled("two again", 1))
	through := undoTxn(t, s, changed)
	undoTxn(t, s, put(t, s, 1, storagetest.Pickled("later")))
	return through
}
