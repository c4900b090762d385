//go:build long

package mirrortests

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
)

// A disk hangs for a day, and blocks every attempt to open its file. Only a few goroutines
// accumulate, and the backend returns when the disk does.
func TestOpenersThatHangDoNotPileUp(t *testing.T) {
	t.Parallel()
	scenarioIn(t, 2, func(t *testing.T, w *world) {
		w.Config.AutoRecover = raidstorage.AutoRecoverOn
		w.Start().Close()
		works, hang := make(chan struct{}), new(atomic.Int32)
		open := w.Config.Backends[1].Open
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			hang.Add(1)
			<-works
			return open(ctx)
		}
		m := w.Start()
		time.Sleep(24 * time.Hour) // simulated time
		if n := hang.Load(); n < 2 || n > 10 {
			t.Errorf("%d openers hang", n)
		}
		close(works)
		w.WaitState(m, "b2", raidstorage.StateInSync)
	})
}
