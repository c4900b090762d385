//go:build long

package mirrortests

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// One backend takes much longer than the other for a large transaction.
func TestALargeTransactionMayTakeLonger(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Timeouts = raidstorage.Timeouts{}
		m := w.Start()
		for _, call := range []storagetest.Call{storagetest.CallVote, storagetest.CallFinish} {
			w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: time.Minute})
		}
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			for oid := range raidstorage.OID(70_000) {
				if err := txn.Store(t.Context(), oid, 0, []byte("x")); err != nil {
					return err
				}
			}
			return nil
		})
		w.WantInSync("b1", "b2")
	})
}
