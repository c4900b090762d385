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
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	path, store := filepath.Join(t.TempDir(), "Data.fs"), new(raidstorage.MemoryRegister)
	cfg := raidstorage.Config{Membership: store, Backends: []raidstorage.Backend{filestorage.Backend("a", path, filestorage.Options{Durability: filestorage.NoSync})}}
	m := mirrorfixture.Open(t, cfg)
	var tids [3]raidstorage.TID
	for i := range tids {
		var err error
		tids[i], err = mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
		check(err)
	}
	check(m.Pack(t.Context(), raidstorage.PackOptions{Through: tids[1], GC: true}))
	check(m.Close())

	// This is the record after a crash between the switch and the end of the pack.
	record, err := store.Load(t.Context())
	check(err)
	record.Epoch++
	record.Unpacked, record.Unfinished = []string{"a"}, &raidstorage.UnfinishedPack{Through: tids[1], GC: true}
	check(store.CompareAndSet(t.Context(), record))
	m = mirrorfixture.Open(t, cfg)
	testutil.Eventually(t, time.Minute, 5*time.Millisecond, "the repetition", func() bool { return m.Status().Membership.Unfinished == nil })
	_, err = os.Stat(path + ".old")
	check(err)
}
