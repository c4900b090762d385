//go:build long

package mirrortests

import (
	"strings"
	"testing"
	"testing/synctest"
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

func TestScrubResumesAfterARestart(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.scrubbed(time.Hour, 1000)
		m := w.Start()
		w.large(m, 200)
		<-time.After(time.Hour + 150*time.Second) // simulated time
		m.Close()
		m = w.Start()
		synctest.Wait()
		if p := scrub(t, m).Running; p == nil || p.Transactions < 140 || p.Transactions > 155 {
			t.Errorf("after the restart it is at %+v", p)
		}
		begun := time.Now()
		report := scrubRuns(t, m, 1)
		if took := time.Since(begun); report.Transactions != 200 || took > 70*time.Second {
			t.Errorf("after %v the report is %+v", took, report)
		}
		<-time.After(30 * time.Minute) // simulated time
		m.Close()
		begun = time.Now()
		m = w.Start()
		synctest.Wait()
		if s := scrub(t, m); s.Running != nil || s.Last == nil || s.Last.Transactions != 200 {
			t.Errorf("between two runs: %+v", s)
		}
		scrubRuns(t, m, 1)
		if took := time.Since(begun); took < 30*time.Minute || took > 40*time.Minute {
			t.Errorf("the second run ended %v after the restart", took)
		}
	})
}

// A read that fails occasionally, or returns wrong data once, is retried. There is no finding, and
// no backend is degraded.
func TestTransientErrorsAreNoFindings(t *testing.T) {
	t.Parallel()
	for _, call := range []storagetest.Call{storagetest.CallIterate, storagetest.CallNext, storagetest.CallOpenBlob,
		storagetest.CallCurrentRecords, storagetest.CallLoad} {
		for _, kind := range []storagetest.Kind{storagetest.Fail, storagetest.Hang, storagetest.Corrupt} {
			if kind == storagetest.Corrupt && call == storagetest.CallIterate {
				continue // this would corrupt every step
			}
			t.Run(string(call)+" "+kind.String(), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) {
					m := w.Start()
					w.Fill(m, 30)
					for _, after := range []int{0, 3, 9} {
						w.Backend("b2").Clear()
						w.Backend("b2").Inject(storagetest.Fault{Call: call, Kind: kind, After: after, Times: 1})
						report := verify(t, m, raidstorage.VerifyOptions{Blobs: true})
						if report.Findings != 0 || len(report.Unread) > 0 || report.Transactions != 30 {
							t.Errorf("after %d calls: the report is %+v", after, report)
						}
					}
					w.WantInSync("b1", "b2")
				})
			})
		}
	}
}
