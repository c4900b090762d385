package mirrortests

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRepetitionOfAnInterruptedPackKeepsTheOldFile(t *testing.T) {
	t.Parallel()
	path, store := filepath.Join(t.TempDir(), "Data.fs"), new(raidstorage.MemoryRegister)
	cfg := raidstorage.Config{Membership: store, Backends: []raidstorage.Backend{filestorage.Backend("a", path, filestorage.Options{Durability: filestorage.NoSync})}}
	m := mirrorfixture.Open(t, cfg)
	var tids [3]raidstorage.TID
	for i := range tids {
		var err error
		tids[i], err = mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
		testutil.Must(t, err)
	}
	testutil.Must(t, m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[1], GC: true}))
	testutil.Must(t, m.Close())

	// This is the record after a crash between the switch and the end of the pack.
	record, err := store.Load(t.Context())
	testutil.Must(t, err)
	record.Epoch++
	record.Unpacked, record.Unfinished = []string{"a"}, &raidstorage.UnfinishedPack{Through: tids[1], GC: true}
	testutil.Must(t, store.CompareAndSet(t.Context(), record))
	m = mirrorfixture.Open(t, cfg)
	testutil.Eventually(t, time.Minute, 5*time.Millisecond, "the repetition", func() bool { return m.Status().Membership.Unfinished == nil })
	_, err = os.Stat(path + ".old")
	testutil.Must(t, err)
}
