package gateway

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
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

func TestAStandbyReadsNoRecordAboveTheLimitOfALoad(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	file, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	const size = 10_000
	last := storagetest.Commit(t, file, map[storage.OID]string{1: strings.Repeat("x", size)})
	local := &replica{storage: file, disk: &disk{guard: diskguard.New(path), timeout: time.Minute}}
	var s servedStorage
	s.view.Store(&view{source: &source{storage: file}, last: last, local: local})
	rev, err := s.LoadBefore(loadhint.MaxLoad(t.Context(), size-1), 1, storage.MaxTID)
	if !errtype.Is[*loadhint.LargeRecordError](err) || s.leaderReads.Load() != 0 {
		t.Errorf("loaded %d bytes, %v", len(rev.Data), err)
	}
}
