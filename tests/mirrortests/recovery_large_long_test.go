//go:build long

package mirrortests

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRecoveryDoesNotRestartIterationForEachChunk(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		for range 256 * 2 * fewIterations {
			w.MustCommit(m, 1, "x")
		}
		w.replace(m, "b3")
		began := w.countIterations("b1", "b2")
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantEqual("b1", "b2", "b3")
		if n := began(); n > fewIterations {
			t.Errorf("logs were begun %d times", n)
		}
	})
}

// countIterations counts the iterations started on the named backends. Each start takes a second, as when a
// Python server scans its file.
func (w *world) countIterations(names ...string) (began func() int) {
	var n atomic.Int64
	for _, name := range names {
		w.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Observe, Delay: time.Second, Hook: func() { n.Add(1) }})
	}
	return func() int { return int(n.Load()) }
}

// fewIterations is more iterations than a recovery needs, but fewer than one per chunk.
const fewIterations = 12

func TestAsyncReplicationDoesNotRestartIterationForEachBatch(t *testing.T) {
	following(t, 2, func(t *testing.T, w *world, async string) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		synctest.Wait()
		w.SetDown(true, async)
		w.Backend(async).CutOff()
		for range 64 * 2 * fewIterations {
			w.MustCommit(m, 1, "x")
		}
		began := w.countIterations("b1", "b2")
		w.SetDown(false, async)
		time.Sleep(time.Minute)
		w.WantEqual("b1", "b2", async)
		if n := began(); n > fewIterations {
			t.Errorf("logs were begun %d times", n)
		}
	})
}
