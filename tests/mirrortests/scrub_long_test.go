//go:build long

package mirrortests

import (
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The rate limit also applies within a blob.
func TestScrubReadsBlobsSlowly(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Minute, 1<<20)
		m := w.Start()
		blob := strings.Repeat("x", 60<<20)
		storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
			return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), 1, 0, []byte("record"), strings.NewReader(blob))
		})
		<-time.After(time.Minute + 30*time.Second) // simulated time
		if p := scrub(t, m).Running; p == nil || p.Bytes > 61<<20 || p.Transactions != 0 {
			t.Errorf("after half the time it is at %+v", p)
		}
		begun := time.Now()
		report := scrubRuns(t, m, 1)
		if took := time.Since(begun); report.Findings != 0 || report.Bytes < 60<<20 || took < 25*time.Second || took > 35*time.Second {
			t.Errorf("after %v more the report is %+v", took, report)
		}
		closing := time.Now()
		if err := m.Close(); err != nil || time.Since(closing) > time.Second {
			t.Errorf("Close took %v (%v)", time.Since(closing), err)
		}
	})
}
