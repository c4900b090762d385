package compat

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// reversal is the codec of the stored files, so it must never change.
type reversal struct{}

func (reversal) Encode(data []byte) ([]byte, error) {
	slices.Reverse(data)
	return data, nil
}

func (r reversal) Decode(encoded []byte) ([]byte, error) { return r.Encode(encoded) }

// encodedBackend returns the backend whose files are in dir.
func encodedBackend(name, dir string) raidstorage.Backend {
	file := filestorage.Backend(name, filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	return raidstorage.WithCodec(file, reversal{})
}

// TestFileBelowACodec checks that a file which a release has written through a codec opens intact, and fills a new backend.
func TestFileBelowACodec(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeEncoded(t, filepath.Join(dir, "codec"))
	}
	for _, fixture := range released(t, "codec") {
		t.Run(filepath.Base(filepath.Dir(fixture)), func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			testutil.Must(t, os.CopyFS(dir, os.DirFS(fixture)))
			want := listing(t, filepath.Join(fixture, "contents.txt"))
			m, err := raidstorage.Open(t.Context(), raidstorage.Config{
				StateDir: t.TempDir(),
				Backends: []raidstorage.Backend{encodedBackend("stored", dir), encodedBackend("new", t.TempDir())},
			})
			testutil.Must(t, err)
			defer closeStored(t, m)
			same(t, "the mirror", contents(t, m), want)

			testutil.Must(t, m.Recover(t.Context(), "new"))
			report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true})
			if err != nil || report.Findings > 0 || len(report.Backends) != 2 {
				t.Errorf("the copies differ: %+v, %v", report, err)
			}
			storagetest.Commit(t, m, map[raidstorage.OID]string{100: "new"})
		})
	}
}

func makeEncoded(t *testing.T, to string) {
	t.Helper()
	dir := t.TempDir()
	s, err := encodedBackend("stored", dir).Open(t.Context())
	testutil.Must(t, err)
	fill(t, s, func() {})
	lines := contents(t, s)
	testutil.Must(t, s.Close())

	file, err := os.ReadFile(filepath.Join(dir, "Data.fs"))
	testutil.Must(t, err)
	if bytes.Contains(file, []byte("four")) {
		t.Fatal("the records are not encoded")
	}
	testutil.Must(t, os.RemoveAll(to))
	testutil.Must(t, os.CopyFS(to, os.DirFS(dir)))
	writeListing(t, filepath.Join(to, "contents.txt"), lines)
}
