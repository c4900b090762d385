package siblings_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCopiedDamageStopsCollectionInAllDatabases(t *testing.T) {
	simulate(t, func(s *site, a, b *database) {
		a.put(objects{1: near()})
		b.put(objects{0: far(1, 2), 2: near()})
		mirrorfixture.CopyDamagedRoot(s.T, b.Mirror)
		b.put(objects{0: near()})
		opts := storage.PackOptions{Through: storage.MaxTID, GC: true}
		mirrorfixture.WantErr[*storage.CorruptError](s.T, "pack of the damaged database", b.Pack(s.Context(), opts))
		s.must(b.Pack(s.Context(), storage.PackOptions{Through: storage.MaxTID}))
		wantUnknown(a, "b")
		mirrorfixture.WantData(s.T, a.Mirror, 1, near())
		mirrorfixture.WantData(s.T, b.Mirror, 2, near())
	})
}
