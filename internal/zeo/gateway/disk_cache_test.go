package gateway

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/mirror/openargs"
	"github.com/zeoraid/raidstorage/internal/mirror/recordcache"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestAStandbyReadsAHotRecordFromItsFileOnlyOnce(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	file, err := filestorage.Open(openargs.With(t.Context(), func(a *openargs.Args) { a.Cache = recordcache.New(0) }), path, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	storagetest.Commit(t, file, map[storage.OID]string{1: "hot"})
	local := &replica{storage: file, disk: &disk{guard: diskguard.New(path), timeout: time.Minute}}
	for range 2 {
		if rev, err := local.loadBefore(t.Context(), 1, storage.MaxTID); err != nil || string(rev.Data) != "hot" {
			t.Fatalf("loaded %q, %v", rev.Data, err)
		}
		if err := os.Truncate(path, 0); err != nil {
			t.Fatal(err)
		}
	}
}
