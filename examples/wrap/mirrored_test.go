package wrap_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/examples/wrap"
	"github.com/zeoraid/raidstorage/storage"
)

func TestBackendRejoinsWithItsBlobs(t *testing.T) {
	t.Parallel()
	replaced := newPath(t)
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
		Backends: []raidstorage.Backend{compressedBackend("replaced", replaced), compressedBackend("other", newPath(t))}}
	mirror, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	fill(t, mirror)
	if err := mirror.Close(); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(replaced + ".blobs"); err != nil {
		t.Fatal(err)
	}
	if mirror, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	defer mirror.Close()
	if err := mirror.Recover(t.Context(), "replaced"); err != nil {
		t.Fatal(err)
	}
	wantBlobFiles(t, replaced, 3)
}

// Release 0.8.0 wrote the file with fill.
func TestFileOfAReleasedVersionIsReadable(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata")); err != nil {
		t.Fatal(err)
	}
	s := wrap.Compress(openFile(t, filepath.Join(dir, "released.fs"), wrap.References))
	wantObjects(t, s, 0, 1, 2, 3, 4)
	last, err := s.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	wantObjects(t, s, 0, 1, 2)
}
