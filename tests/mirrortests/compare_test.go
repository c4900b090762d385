package mirrortests

import (
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A ZEO server pickles the extension again, so its bytes may differ between equal logs. Neither the
// first start nor a recovery treats that as divergence.
func TestRepickledExtensionIsNotADivergence(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		for i, pickle := range []string{"}q\x00.", "\x80\x03}q\x00."} {
			for n, data := range []string{"one", "two"} {
				storagetest.Transact(t, w.Disks[i], raidstorage.Meta{TID: raidstorage.TID(n+1) << 32, Extension: []byte(pickle)},
					func(txn raidstorage.Txn) error {
						return txn.Store(t.Context(), 1, raidstorage.TID(n)<<32, []byte(data))
					})
			}
		}
		m := w.Start()
		w.WantInSync("b1", "b2")
		if err := m.Disable(t.Context(), "b2", "test"); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 1, "three")
		if err := m.RecoverWith(t.Context(), "b2", raidstorage.RecoverOptions{Full: true}); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
	})
}

// Unlike the extension, the description of a transaction must match exactly.
func TestOtherDescriptionIsADivergence(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		for i, description := range []string{"this", "that"} {
			w.Disks[i] = memstorage.New(mirrorfixture.Name(i))
			storagetest.Transact(t, w.Disks[i], raidstorage.Meta{TID: 1 << 32, Description: []byte(description)},
				func(txn raidstorage.Txn) error { return txn.Store(t.Context(), 1, 0, []byte("same")) })
		}
		if m, err := raidstorage.Open(t.Context(), w.Config); err == nil {
			m.Close()
			t.Fatal("two databases were taken for one")
		}
	})
}
