package zeoserver_test

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestPackWarnsOfTransactionsInTheFuture(t *testing.T) {
	t.Parallel()
	ahead := &memstorage.Storage{Clock: func() time.Time { return time.Now().AddDate(3, 0, 0) }}
	storagetest.Commit(t, ahead, map[storage.OID]string{0: emptyRecord})
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": ahead}})
	srv.connect(t).must("pack", zeowire.Float(float64(time.Now().Unix())), zeowire.Bool(true))
	srv.logged(t, "dated in the future")
}
