//go:build long

package filestorage_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBlobRepairValidatesItsSourceAndSavesTheOldFile(t *testing.T) {
	t.Parallel()
	const record = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."
	changed := func(t *testing.T, path string) { rewriteBlob(t, path, "bxob") }
	for name, c := range map[string]struct {
		hurt      func(t *testing.T, path string)
		meanwhile func(t *testing.T, path, dir string) // runs after the file was examined; its change must survive
	}{
		"changed": {hurt: changed},
		"shorter": {hurt: func(t *testing.T, path string) { rewriteBlob(t, path, "b") }},
		"missing": {hurt: func(t *testing.T, path string) { remove(t, path) }},
		"with its directory": {hurt: func(t *testing.T, path string) {
			remove(t, path)
			remove(t, filepath.Dir(path))
		}},
		"changed again": {hurt: changed, meanwhile: func(t *testing.T, path, _ string) { rewriteBlob(t, path, "other") }},
		"missing, but there": {hurt: func(t *testing.T, path string) { remove(t, path) }, meanwhile: func(t *testing.T, path, _ string) {
			write(t, path, []byte("other"))
		}},
		"there, but missing": {hurt: changed, meanwhile: func(t *testing.T, path, _ string) { remove(t, path) }},
		"the copy has changed": {hurt: changed, meanwhile: func(t *testing.T, _, dir string) {
			temps, err := filepath.Glob(filepath.Join(dir, "tmp", "*"))
			if err != nil || len(temps) != 1 {
				t.Fatal(temps, err)
			}
			rewriteBlob(t, temps[0], "blob of another kind")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path, dir := filepath.Join(t.TempDir(), "Data.fs"), filepath.Join(t.TempDir(), "blobs")
			s := openFor(t, path, filestorage.Options{BlobDir: dir})
			tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
				return txn.(storage.BlobTxn).StoreBlob(t.Context(), 1, 0, []byte(record), strings.NewReader("blob"))
			})
			file, err := s.BlobPath(t.Context(), 1, tid)
			if err != nil {
				t.Fatal(err)
			}
			c.hurt(t, file)
			before, _ := os.ReadFile(file)
			stamp, err := s.BlobStamp(t.Context(), 1, tid)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := s.StageBlob(t.Context(), 1, tid, blobSum(t, "blob"), strings.NewReader("wrong")); err == nil {
				t.Error("a wrong source is taken")
			}
			if other, err := s.StageBlob(t.Context(), 1, tid+1, blobSum(t, "blob"), strings.NewReader("blob")); err != nil {
				t.Error(err)
			} else if _, err := other.Place(t.Context(), ""); err == nil {
				t.Error("a blob without its record is taken")
			} else {
				other.Discard()
			}
			staged, err := s.StageBlob(t.Context(), 1, tid, blobSum(t, "blob"), strings.NewReader("blob"))
			if err != nil {
				t.Fatal(err)
			}
			if now, _ := os.ReadFile(file); !bytes.Equal(now, before) {
				t.Error("a refused one has changed it")
			}
			if c.meanwhile != nil {
				c.meanwhile(t, file, dir)
				before, _ = os.ReadFile(file)
			}
			kept, err := staged.Place(t.Context(), stamp)
			staged.Discard()
			if (c.meanwhile == nil) != (err == nil) {
				t.Fatalf("Place returned %v, want an error only in the cases that interfere after staging", err)
			}
			want := []byte("blob")
			if c.meanwhile != nil {
				want = before
			} else if stamp != "" && (string(read(t, kept)) != string(before) || filepath.Dir(kept) != filepath.Join(dir, "damaged")) {
				t.Errorf("what was there is not kept, but %s", kept)
			}
			if now, _ := os.ReadFile(file); !bytes.Equal(now, want) {
				t.Errorf("the blob has the wrong contents after Place: %q", now)
			}
			temps, err := os.ReadDir(filepath.Join(dir, "tmp"))
			if err != nil || len(temps) > 0 {
				t.Errorf("temporary files: %v %v", temps, err)
			}
		})
	}
}

func rewriteBlob(t *testing.T, path, content string) {
	t.Helper()
	if err := os.Chmod(path, 0o600); err != nil {
		t.Fatal(err)
	}
	write(t, path, []byte(content))
}
