package autopack_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestResultIncludesBlobs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const size = 100_000
		s, dir := &site{t: t}, t.TempDir()
		backend := filestorage.Backend("a", dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs", Durability: filestorage.NoSync})
		m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{backend}})
		s.must(err)
		defer m.Close()
		storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error { // garbage
			return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(storagetest.Pickled("blob")), strings.NewReader(strings.Repeat("x", size)))
		})
		storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root")})
		schedule := s.schedule("daily 01:02 UTC")
		schedule.Retention = time.Hour
		scheduler, err := autopack.New(autopack.Config{Mirror: m, Schedule: schedule})
		s.must(err)
		defer scheduler.Close()
		time.Sleep(64 * time.Minute) // from 00:00 UTC
		if last := scheduler.Status().Last; last == nil || last.Freed < size {
			t.Errorf("the run is %+v", last)
		}
	})
}
