//go:build long

package remote

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestPagesOfSavedBlobsEndBetweenTransactions(t *testing.T) {
	t.Parallel()
	const perTransaction, transactions = 3, pageBlobs/3 + 10
	s := savedBlobs{dirs: []string{testutil.MemoryDir(t)}}
	for tid := range storage.TID(transactions) {
		for oid := range storage.OID(perTransaction) {
			path := filepath.Join(s.dirs[0], blobdir.File(blobdir.Lawn, oid, tid+1))
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, nil, 0o400)); err != nil {
				t.Fatal(err)
			}
			s.rest = append(s.rest, blobdir.Name{OID: oid, TID: tid + 1})
		}
	}
	first := len(s.turnPage(t.Context(), 2, func() {})) / savedEntrySize
	if first < pageBlobs || first != perTransaction*int(s.through-1) {
		t.Fatalf("the first page has %d blobs, and ends with transaction %d", first, s.through)
	}
	second := len(s.turnPage(t.Context(), s.through+1, func() {})) / savedEntrySize
	if first+second != perTransaction*(transactions-1) || s.through != storage.MaxTID {
		t.Errorf("the pages have %d and %d blobs, and end with %v", first, second, s.through)
	}
}
