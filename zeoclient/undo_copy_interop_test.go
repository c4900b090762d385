//go:build interop

package zeoclient_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestAnUndoCanBeCopiedToAPythonServerWithALongLog: the server must not look for what the undo repeats,
// from the end of its log on, for each object anew.
func TestAnUndoCanBeCopiedToAPythonServerWithALongLog(t *testing.T) {
	t.Parallel()
	const transactions, objects, step = 30_000, 400, storage.TID(1 << 32)
	dir := shortDir(t)
	s, err := filestorage.Open(t.Context(), filepath.Join(dir, "1.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs1")})
	if err != nil {
		t.Fatal(err)
	}
	repeat := func(meta storage.Meta, from storage.TID) func(storage.Txn) error {
		return func(txn storage.Txn) error {
			for oid := range storage.OID(objects) {
				if err := txn.Restore(t.Context(), storage.Record{OID: oid, TID: meta.TID, Data: []byte(storagetest.Pickled("old")), DataTID: from}); err != nil {
					return err
				}
			}
			return nil
		}
	}
	for n := range storage.TID(transactions) {
		meta := storage.Meta{TID: (n + 1) * step, Deferred: true}
		storagetest.Transact(t, s, meta, func(txn storage.Txn) error {
			if n == 0 {
				return repeat(meta, 0)(txn)
			}
			return txn.Restore(t.Context(), storage.Record{OID: storage.OID(objects + n), TID: meta.TID, Data: []byte(storagetest.Pickled("other"))})
		})
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	opts := startRunzeo(t, dir, 1, "").options(t)
	opts.CallTimeout = 5 * time.Second
	client := openClosing(t, opts)
	meta := storage.Meta{TID: (transactions + 1) * step}
	storagetest.Transact(t, client, meta, repeat(meta, step))
}
