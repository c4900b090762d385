//go:build long

package zeoclient_test

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestStagedBlobsDoNotHoldADescriptorEach counts the descriptors of the whole process, so it is not
// parallel.
func TestStagedBlobsDoNotHoldADescriptorEach(t *testing.T) {
	const blobs = 40
	descriptors := func() int {
		entries, err := os.ReadDir("/proc/self/fd")
		if err != nil {
			t.Fatal(err)
		}
		return len(entries)
	}
	content := func(oid storage.OID) string { return strings.Repeat(oid.String(), int(oid%3)*2000) }
	for _, shared := range []bool{false, true} {
		opts, _ := sharingServer(t, "")
		if !shared {
			opts.SharedBlobDir = ""
		}
		s, ctx := openClosing(t, opts), t.Context()
		before := descriptors()
		tid := storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) error {
			for oid := range storage.OID(blobs) {
				for _, text := range []string{"replaced", content(oid)} {
					if err := storeBlob(ctx, txn, oid, text); err != nil {
						return err
					}
				}
			}
			if opened := descriptors() - before; opened > blobs/2 {
				t.Errorf("shared=%v: %d blobs hold %d descriptors", shared, blobs, opened)
			}
			return nil
		})
		for oid := range storage.OID(blobs) {
			blob, err := s.OpenBlob(ctx, oid, tid)
			if err != nil {
				t.Fatal(err)
			}
			got, err := io.ReadAll(blob)
			blob.Close()
			if err != nil || string(got) != content(oid) {
				t.Errorf("shared=%v: blob %v differs (%d bytes, %v)", shared, oid, len(got), err)
			}
		}
	}
}
