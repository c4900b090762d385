//go:build long || interop

package zeoclient_test

import (
	"io"
	"maps"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// wantEncryptedBlobs commits encrypted records with and without blobs, and checks the log.
func wantEncryptedBlobs(t *testing.T, s *zeoclient.Storage) {
	t.Helper()
	ctx := t.Context()
	want, got := map[storage.OID]string{}, map[storage.OID]string{}
	for oid := storage.OID(1); oid < 80; oid += 2 {
		want[oid] = strings.Repeat("x", int(oid-1)*2000)
		storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
			if err := txn.Store(ctx, oid+1, 0, []byte(".eno blob")); err != nil {
				return err
			}
			return storage.StoreBlob(ctx, txn, oid, 0, []byte(".e"+oid.String()), strings.NewReader(want[oid]))
		})
	}
	for txn, err := range s.Iterate(ctx, 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for r, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			if r.OpenBlob == nil {
				continue
			}
			blob, err := r.OpenBlob(ctx)
			if err != nil {
				t.Fatal(err)
			}
			content, _ := io.ReadAll(blob)
			got[r.OID] = string(content)
			blob.Close()
		}
	}
	if !maps.Equal(got, want) {
		t.Errorf("the log has %d blobs, which are not the %d that were stored", len(got), len(want))
	}
}

func TestZeoserverShowsTheBlobsOfEncryptedRecords(t *testing.T) {
	t.Parallel()
	for _, msgpack := range []bool{false, true} {
		s := open(t, startZeoserver(t, msgpack))
		wantEncryptedBlobs(t, s)
		s.Close()
	}
}
