package mirrortests

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A copied undo arrives as a record with a back pointer, which a ZEO server follows like that of any undo.
func TestRestoredUndoDuringAMixedPackRedeterminesTheGarbage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b2")
		m, child := w.Start(), storagetest.Pickled("child", 21)
		w.MustCommit(m, 21, storagetest.Pickled("grandchild"))
		first := w.MustCommit(m, 20, child)
		w.MustCommit(m, 0, storagetest.Pickled("root", 20))
		unlink := w.MustCommit(m, 0, storagetest.Pickled("root without a child"))
		w.wait(m)
		undoTransaction(t, m, unlink)
		w.MustCommit(m, 20, storagetest.Pickled("child again", 21))
		w.wait(m)
		w.observe("b1", storagetest.CallStagePack, func() {
			tid := m.Status().LastTID + 1
			storagetest.Transact(t, m, raidstorage.Meta{TID: tid}, func(txn raidstorage.Txn) error {
				return txn.Restore(t.Context(), raidstorage.Record{OID: 20, TID: tid, Data: []byte(child), DataTID: first})
			})
		})
		epoch := w.Record().Epoch
		w.wantRefused(m, m.Pack(t.Context(), raidstorage.PackOptions{Through: unlink, GC: true}), 21, epoch)
	})
}
