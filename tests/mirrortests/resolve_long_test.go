//go:build long

package mirrortests

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// This test runs the previous scenario as a race between goroutines, in real time.
func TestFailedReadsDuringCommitsLeaveNoStaleBackendInSync(t *testing.T) {
	t.Parallel()
	for round := range 300 {
		w := newWorld(t, 2)
		m := w.Start()
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallLoad})
		start, done := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			<-start
			for range 3 {
				_, _ = m.LoadBefore(context.Background(), 1, raidstorage.MaxTID)
			}
		}()
		close(start)
		for i := range 3 {
			txn := begin(t, m, raidstorage.Meta{}, raidstorage.OID(i+1), 0)
			if _, err := txn.Vote(t.Context()); err != nil {
				continue // a refusal is fine; losing an acknowledged commit is not
			}
			if tid, err := txn.Finish(t.Context()); err == nil {
				w.wantInSyncLogsEndAt(tid)
			}
		}
		<-done
		m.Close()
		if t.Failed() {
			t.Fatalf("in round %d", round)
		}
	}
}
