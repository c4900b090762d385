package filestorage_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// Without rule V15: A full resync stores every blob a second time and fills the disk, or it takes a damaged or
// foreign file for the blob of the same name.
func TestRestoreSharesOnlyTheSavedBlobsThatAreEqual(t *testing.T) {
	t.Parallel()
	ctx, old := t.Context(), strings.Repeat("saved", 100_000)
	path, blobs := filepath.Join(t.TempDir(), "Data.fs"), testutil.MemoryDir(t) // usually two file systems
	s, err := filestorage.Open(ctx, path, filestorage.Options{BlobDir: blobs, Durability: filestorage.NoSync})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	restored := []string{old, "X" + old[1:], old[1:] + "X", old[:len(old)-1] + "X", old[:len(old)-1], old + "X", ""}
	var tids []storage.TID
	for i := range restored {
		tids = append(tids, putBlob(t, s, storage.OID(i), old))
	}
	if err := s.TruncateAfter(ctx, 0, tids[len(tids)-1]); err != nil {
		t.Fatal(err)
	}
	for i, content := range restored {
		oid, tid := storage.OID(i), tids[i]
		commit(t, s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
			restore := func(blob io.Reader) error {
				return txn.Restore(ctx, storage.Record{OID: oid, TID: tid, Data: []byte(blobRecord), OpenBlob: func(context.Context) (io.ReadCloser, error) {
					return io.NopCloser(iotest.DataErrReader(blob)), nil
				}})
			}
			if err := restore(io.MultiReader(strings.NewReader(content), iotest.ErrReader(io.ErrUnexpectedEOF))); !errors.Is(err, io.ErrUnexpectedEOF) {
				t.Errorf("blob %d was cut off, and the result is %v", i, err)
			}
			return restore(strings.NewReader(content))
		})
		wantBlob(t, s, oid, tid, content)
		savedPath, saved := blobdir.Find([]string{path + ".tr0.blobs"}, oid, tid)
		if data, err := os.ReadFile(savedPath); string(data) != old {
			t.Fatalf("saved blob %d has changed: %v", i, err)
		}
		_, live := blobdir.Find([]string{blobs}, oid, tid)
		if shared, want := os.SameFile(saved, live), content == old; shared != want {
			t.Errorf("blob %d is a link to the saved one: %v, want %v", i, shared, want)
		}
	}
}
