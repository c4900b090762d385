package mirrorfixture

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// CopyDamagedRoot appends the copy of a damaged transaction, in which the root object has lost its references.
func CopyDamagedRoot(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	tid := m.Status().LastTID + 1
	meta := storage.Meta{TID: tid, Extension: checksum.MarkDamaged(uint64(tid), nil)}
	_, err := storage.Update(t.Context(), m, meta, func(txn storage.Txn) error {
		return txn.Restore(t.Context(), storage.Record{TID: tid, Data: []byte(storagetest.Pickled("damaged"))})
	})
	if err != nil {
		t.Fatal(err)
	}
}
