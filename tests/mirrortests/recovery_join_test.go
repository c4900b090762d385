package mirrortests

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A transaction that takes long to copy is not copied while commits are blocked (rule V5).
func TestV5ALargeLastTransactionDoesNotStopCommits(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 1, "x")
		w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Times: 1, Hook: func() { w.many(m, 1000) }},
				storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: mirrorfixture.VoteTimeout / 100})
		})
		w.replace(m, "b2")
		done := make(chan error, 1)
		go func() { done <- m.Recover(t.Context(), "b2") }()
		synctest.Wait()
		b2 := w.Backend("b2")
		if err := b2.WaitFor(t.Context(), storagetest.CallRestore, 10); err != nil { // the large transaction is being copied
			t.Fatal(err)
		}
		var longest time.Duration
		for len(done) == 0 {
			began := time.Now()
			w.MustCommit(m, 1, "y")
			longest = max(longest, time.Since(began))
			time.Sleep(step)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
		if longest > 2*time.Second {
			t.Errorf("a commit waited %v", longest)
		}
		w.WantInSync("b1", "b2")
		w.WantEqual("b1", "b2")
	})
}

// A target joins even if its last few transactions take longer than commits may be delayed (rule
// V5).
func TestV5ASlowTargetJoinsUnderSteadyTraffic(t *testing.T) {
	t.Parallel()
	const each = 9 * step // limits.JoinLag copies take longer than MaxDelay
	for _, speed := range []float64{0.5, 0.9, 1.1, 2, 10} {
		t.Run(fmt.Sprintf("writers %v times as fast", speed), func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				const lag = 20
				m := w.Start()
				for range lag {
					w.MustCommit(m, 1, sized(100))
				}
				w.OnOpen(func(_ string, f *storagetest.FaultyStorage) {
					f.Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.Observe, Delay: each})
				})
				w.replace(m, "b2")
				stop := w.writers(m, 1, time.Duration(float64(each)/speed))
				ctx, cancel := context.WithTimeout(t.Context(), 3*lag*each)
				defer cancel()
				err := m.Recover(ctx, "b2")
				stop()
				if err != nil {
					t.Fatal(err)
				}
				w.WantEqual("b1", "b2")
			})
		})
	}
}
