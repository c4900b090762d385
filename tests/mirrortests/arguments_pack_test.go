package mirrortests

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestPackWithoutATimeIsRefused(t *testing.T) {
	t.Parallel()
	onEveryStorage(t, func(t *testing.T, s storage.Storage) {
		packer := s.(storage.Packer)
		wantSame(t, "pack of an empty storage to its last tid", packer.Pack(t.Context(), storage.PackOptions{}), nil)
		storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root")})
		for _, opts := range []storage.PackOptions{{}, {GC: true}} {
			mirrorfixture.WantErr[*storage.InvalidError](t, "Pack", packer.Pack(t.Context(), opts))
		}
	})
}
