package mirrortests

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// emptied commits a last transaction that changes the root and an object that becomes unreachable,
// as deleting the last item of a BTree bucket does. It then closes the mirror.
func (w *world) emptied() (last raidstorage.TID) {
	w.T.Helper()
	m := w.Start()
	bucket := w.MustCommit(m, 1, storagetest.Pickled("bucket"))
	root := w.MustCommit(m, 0, storagetest.Pickled("root", 1))
	last = storagetest.Transact(w.T, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		if err := txn.Store(w.T.Context(), 1, bucket, []byte(storagetest.Pickled("empty bucket"))); err != nil {
			return err
		}
		return txn.Store(w.T.Context(), 0, root, []byte(storagetest.Pickled("root without it")))
	})
	m.Close()
	return last
}

// While the mirror was down, one replica was packed separately and lost part of its last
// transaction. No replica lacks live data, so the mirror starts with all of them (rule K7).
func TestK7StartWithACopyThatDroppedAPartOfTheLastTransaction(t *testing.T) {
	t.Parallel()
	for packed := range 2 {
		t.Run(mirrorfixture.Name(packed), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				last := w.emptied()
				w.packExternally(packed, raidstorage.PackOptions{Through: last, GC: true})
				for range 2 { // the second start uses the record that the first one wrote
					m := w.Start()
					w.WantInSync("b1", "b2")
					m.Close()
				}
				m := w.Start()
				w.MustCommit(m, 0, storagetest.Pickled("root goes on"))
				if report := verify(t, m, raidstorage.VerifyOptions{}); report.Findings != 0 {
					t.Errorf("the verification found %+v", report.Listed)
				}
				mustPack(t, m, raidstorage.MaxTID)
				w.wantPacked(w.Record().PackHorizon)
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2")
			})
		})
	}
}

// A separately packed replica whose last transaction has different content has diverged, so an
// operator must choose.
func TestPackedReplicaWithADifferentLastTransactionRefusesTheStart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		last := w.emptied()
		w.forge(1, 2, func(txn *storagetest.LogTransaction) {
			for i := range txn.Records {
				if txn.Records[i].OID == 0 {
					txn.Records[i].Data = storagetest.Pickled("another root")
				}
			}
		})
		w.packExternally(1, raidstorage.PackOptions{Through: last, GC: true})
		w.refused("a start with two different ends")
	})
}
