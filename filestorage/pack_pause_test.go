package filestorage_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// packIndexDir calls saving whenever a pack creates its index.
type packIndexDir struct {
	filestorage.DirOps
	saving func()
}

func (d packIndexDir) Create(path string) (filestorage.File, error) {
	if strings.HasSuffix(path, ".pack.index") {
		d.saving()
	}
	return d.DirOps.Create(path)
}

// Saving the index takes time in proportion to the database, and so would copying those commits.
func TestCommitsDuringTheIndexSaveAreNotLeftForTheSwitch(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s, err := filestorage.Open(t.Context(), path, filestorage.Options{Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	put(t, s, 0, storagetest.Pickled("old root"))
	through := put(t, s, 0, storagetest.Pickled("root"))
	const size = 2 << 20
	saves := 0
	s.SetDir(packIndexDir{filestorage.OSDir(), func() {
		saves++
		put(t, s, 1, storagetest.Pickled(strings.Repeat("x", size)))
	}})
	staged, err := s.StagePack(t.Context(), storage.PackOptions{Through: through, Decided: true})
	if err != nil {
		t.Fatal(err)
	}
	defer staged.End(t.Context())
	for range 2 {
		if err := staged.CatchUp(t.Context()); err != nil {
			t.Fatal(err)
		}
		if info, err := os.Stat(path + ".pack"); err != nil || info.Size() < size || saves != 1 {
			t.Fatalf("after %d saves of the index, the packed file lacks the commit: %v", saves, err)
		}
	}
}

// dirtyFile discards its data, and records the most bytes that one fsync had to write.
type dirtyFile struct {
	filestorage.File
	filestorage.DirOps
	dirty, most int
}

func (f *dirtyFile) Create(string) (filestorage.File, error) { return f, nil }
func (f *dirtyFile) Close() error                            { return nil }

func (f *dirtyFile) WriteAt(b []byte, _ int64) (int, error) {
	f.dirty += len(b)
	return len(b), nil
}

func (f *dirtyFile) Sync() error {
	f.dirty, f.most = 0, max(f.most, f.dirty)
	return nil
}

// The fsync of a commit would queue behind that of the whole index.
func TestLargeIndexIsSyncedInParts(t *testing.T) {
	t.Parallel()
	s, err := filestorage.Open(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	for _, n := range []storage.OID{1000, 2 << 20} {
		f := &dirtyFile{DirOps: filestorage.OSDir()}
		s.SetDir(f)
		if err := filestorage.WritePackIndex(s, n); err != nil || f.dirty > 0 || f.most > 9<<20 {
			t.Errorf("%d objects: %d bytes in one fsync, %d in none, error %v", n, f.most, f.dirty, err)
		}
	}
	s.SetDir(filestorage.OSDir())
}
