//go:build long

package mirrortests

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A verification stops repairing records after many undecidable differences, but still restores
// lost blobs.
func TestLostBlobIsRestoredDespiteManyDifferences(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 2)
	m := mirrorfixture.Open(t, d.cfg)
	for oid := range raidstorage.OID(120) {
		text := fmt.Sprintf("object %v", oid)
		if _, err := mirrorfixture.Commit(m, oid, storagetest.Pickled(text)); err != nil {
			t.Fatal(err)
		}
		d.corruptFile(1, text, 1, "#")
	}
	const content = "what the blob holds"
	storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), 1000, 0, []byte(blobRecord), strings.NewReader(content))
	})
	var blob string
	for path := range d.all(1) {
		if strings.HasSuffix(path, ".blob") {
			blob = path
		}
	}
	if err := os.Remove(blob); err != nil {
		t.Fatal(err)
	}
	report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{})
	if got := string(d.all(1)[blob]); err != nil || got != content {
		t.Errorf("the blob has %q after %d findings, %v", got, report.Findings, err)
	}
}
