//go:build long

package filestorage_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/filestorage/internal/logtest"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A repair saves the damaged data. At the limit, those that would write more are refused. Hard links do not count.
func TestRepairIsRefusedAtTheLimitOfSavedCopies(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(7))
	logtest.ExhaustSetAside(t, r.path)
	before := read(t, r.path)
	s := openFor(t, r.path, filestorage.Options{})
	_, err := r.repairRecord(s)
	if wantErr[*storage.InvalidError](t, err); !strings.Contains(err.Error(), r.path+".damaged*") {
		t.Error(err)
	}
	r.wantFile(before)

	path, dir := filepath.Join(t.TempDir(), "Data.fs"), filepath.Join(t.TempDir(), "blobs")
	b := openFor(t, path, filestorage.Options{BlobDir: dir})
	tid := storagetest.Transact(t, b, storage.Meta{}, func(txn storage.Txn) error {
		return txn.(storage.BlobTxn).StoreBlob(t.Context(), 1, 0, []byte(blobPickle), strings.NewReader("blob"))
	})
	file, err := b.BlobPath(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	logtest.ExhaustSetAside(t, path)
	for i := range 101 {
		rewriteBlob(t, file, fmt.Sprint("bxob", i))
		stamp, err := b.BlobStamp(t.Context(), 1, tid)
		if err != nil {
			t.Fatal(err)
		}
		staged, err := b.StageBlob(t.Context(), 1, tid, blobSum(t, "blob"), strings.NewReader("blob"))
		if err != nil {
			t.Fatal(err)
		}
		kept, err := staged.Place(t.Context(), stamp)
		staged.Discard()
		if err != nil || string(read(t, kept)) != fmt.Sprint("bxob", i) {
			t.Fatalf("%d: %v, kept %s", i, err, kept)
		}
	}
}
