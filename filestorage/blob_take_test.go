package filestorage_test

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

func take(t *testing.T, s *filestorage.Storage, oid storage.OID, content string) storage.TakenBlob {
	t.Helper()
	all, err := s.TakeBlobs(t.Context(), []storage.NewBlob{{OID: oid, Bytes: io.NewSectionReader(strings.NewReader(content), 0, int64(len(content)))}})
	if err != nil {
		t.Fatal(err)
	}
	return all[0]
}

// A blob that was taken is stored without being copied, by this storage; any other reads it.
func TestATakenBlobIsStored(t *testing.T) {
	t.Parallel()
	s, dir := tempBlobs(t, filestorage.Options{})
	other, _ := tempBlobs(t, filestorage.Options{})
	taken := take(t, s, 1, "content")
	var tids []storage.TID
	for _, s := range []*filestorage.Storage{s, other, s} {
		tid := commit(t, s, storage.Meta{}, func(txn storage.Txn) error {
			blob, err := taken.Open(t.Context())
			if err != nil {
				return err
			}
			defer blob.Close()
			return storage.StoreBlob(t.Context(), txn, 1, serialOf(t, s, 1), []byte(blobRecord), blob)
		})
		if got, err := readAll(s.OpenBlob(t.Context(), 1, tid)); got != "content" || err != nil {
			t.Errorf("the blob is %q, %v", got, err)
		}
		tids = append(tids, tid)
	}
	one, err := s.BlobPath(t.Context(), 1, tids[0])
	if err != nil {
		t.Fatal(err)
	}
	two, err := s.BlobPath(t.Context(), 1, tids[2])
	if err != nil {
		t.Fatal(err)
	}
	if a, b := stat(t, one), stat(t, two); !os.SameFile(a, b) || a.Mode().Perm()&0o222 != 0 {
		t.Errorf("the blob was copied, or can be written to: %v, %v", a.Mode(), b.Mode())
	}
	taken.Release()
	if left := filesIn(t, filepath.Join(dir, "tmp")); len(left) > 0 {
		t.Errorf("%q are left", left)
	}
}

func stat(t *testing.T, path string) os.FileInfo {
	t.Helper()
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// What nobody has stored goes when it is released, or else at the next start.
func TestATakenBlobThatNobodyStores(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openBlobs(t, path, filestorage.Options{})
	want := filesIn(t, path+".blobs")
	take(t, s, 1, "released").Release()
	if diff := cmp.Diff(filesIn(t, path+".blobs"), want); diff != "" {
		t.Error(diff)
	}
	take(t, s, 1, "left by a crash")
	crashed := filepath.Join(t.TempDir(), "Data.fs")
	if err := os.CopyFS(crashed+".blobs", os.DirFS(path+".blobs")); err != nil {
		t.Fatal(err)
	}
	if left := filesIn(t, crashed+".blobs"); len(left) != len(want)+1 {
		t.Errorf("a crash leaves %q", left)
	}
	openBlobs(t, crashed, filestorage.Options{})
	if diff := cmp.Diff(filesIn(t, crashed+".blobs"), want); diff != "" {
		t.Error(diff)
	}
}
