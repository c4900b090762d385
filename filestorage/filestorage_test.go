package filestorage_test

import (
	"path/filepath"
	"runtime/debug"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestMain(m *testing.M) {
	// The tests open thousands of storages on a small heap, which the default setting would
	// collect after every few of them.
	debug.SetGCPercent(800)
	testutil.RunWithLeakCheck(m)
}

func fixture(durability filestorage.Durability) storagetest.Fixture {
	open := func(t testing.TB, path string, opts filestorage.Options) storage.Storage {
		t.Helper()
		opts.Durability = durability
		s, err := filestorage.Open(t.Context(), path, opts)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	again := func(t testing.TB, s storage.Storage, opts filestorage.Options) storage.Storage {
		t.Helper()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		return open(t, s.Name(), opts)
	}
	return storagetest.Fixture{
		Open: func(t testing.TB) storage.Storage {
			return open(t, filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
		},
		Reopen: func(t testing.TB, s storage.Storage) storage.Storage {
			return again(t, s, filestorage.Options{MustExist: true})
		},
		ReadOnly: func(t testing.TB, s storage.Storage) storage.Storage {
			return again(t, s, filestorage.Options{ReadOnly: true})
		},
		Capabilities: storagetest.Packer | storagetest.GarbageFinder | storagetest.StagedPacker | storagetest.PackEstimator | storagetest.KeptFinder | storagetest.Undoer | storagetest.Historian | storagetest.Truncater | storagetest.Sizer |
			storagetest.RecordIterator,
	}
}
