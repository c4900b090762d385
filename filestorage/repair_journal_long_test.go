//go:build long

package filestorage_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A repair saves the damaged data. When the limit of saved copies is reached, repairs are refused.
func TestRepairIsRefusedAtTheLimitOfSavedCopies(t *testing.T) {
	t.Parallel()
	r := newDamagedDatabase(t, flipBit(7))
	for i := range 100 {
		write(t, fmt.Sprintf("%s.damaged%d", r.path, i), nil)
	}
	before := read(t, r.path)
	s := openFor(t, r.path, filestorage.Options{})
	_, err := r.repairRecord(s)
	if wantErr[*storage.InvalidError](t, err); !strings.Contains(err.Error(), "move or delete the backups") {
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
		switch {
		case i < 100 && (err != nil || string(read(t, kept)) != fmt.Sprint("bxob", i)):
			t.Fatalf("%d: %v, kept %s", i, err, kept)
		case i == 100:
			wantErr[*storage.InvalidError](t, err)
		}
	}
	if got := read(t, file); string(got) != "bxob100" {
		t.Errorf("the blob contains %q, want the contents from before the refused repair", got)
	}
}
