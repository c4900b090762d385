package remote_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func opened(s storage.Storage) opener {
	return func(context.Context) (raidstorage.Storage, error) { return s, nil }
}

// storeObjects commits the n objects from oid first on.
func storeObjects(t *testing.T, s storage.Storage, first, n storage.OID) storage.TID {
	t.Helper()
	return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := first; oid < first+n && err == nil; oid++ {
			err = txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled(oid.String())))
		}
		return err
	})
}
