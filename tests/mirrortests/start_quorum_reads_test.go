package mirrortests

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestOpenMirrorBelowItsStartQuorumServesOnlyReads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := storagetest.NewMirror(t, "a", "b")
		settings := m.Settings()
		settings.StartQuorum = 2
		wantSame(t, "change", m.Change(t.Context(), settings), nil)
		storagetest.Commit(t, m, map[storage.OID]string{1: "data"})
		m.Fail("b")
		for range 4 { // reads alternate between the backends
			mirrorfixture.WantData(t, m.Mirror, 1, "data")
			synctest.Wait()
		}
		_, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(2, []byte("new")) })
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "commit", err)
		mirrorfixture.WantData(t, m.Mirror, 1, "data")
	})
}
