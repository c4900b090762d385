//go:build long

package mirrortests

import (
	"fmt"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
)

// A recovery completes within L/(r·(1-1/k)) plus its final phase, however fast the writers are. L
// is the lag, r the copy rate and k the ratio. Slow writers are not delayed (rule V5).
//
// Without rule V5: An application that writes faster than the recovery copies keeps the mirror
// degraded forever.
func TestV5RecoveryCompletesAtAnyWriteRate(t *testing.T) {
	t.Parallel()
	for _, ratio := range []float64{1.25, 2, 4} {
		for _, speed := range []float64{0.1, 0.2, 0.5, 1, 2, 10, 50} {
			for _, writers := range []int{1, 5} {
				t.Run(fmt.Sprintf("ratio %v, %d writers, %v times as fast", ratio, writers, speed), func(t *testing.T) {
					t.Parallel()
					scenarioIn(t, 2, func(t *testing.T, w *world) { recoverAgainst(t, w, ratio, speed, writers) })
				})
			}
		}
	}
}

func recoverAgainst(t *testing.T, w *world, ratio, speed float64, writers int) {
	const lag = 60
	w.Config.CatchUp = raidstorage.CatchUp{Ratio: ratio, MaxDelay: time.Minute}
	m := w.lagging(lag, "b2")
	began := time.Now()
	stop := w.writers(m, writers, time.Duration(float64(step)/speed*float64(writers)))
	if err := m.Recover(t.Context(), "b2"); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	commits := stop()
	bound := time.Duration(lag / (1 - 1/ratio) * float64(step))
	if end := limits.JoinLag * step; took > bound+end {
		t.Errorf("the recovery took %v, want at most %v and %v", took, bound, end)
	}
	status := m.Status().CatchUp
	switch {
	case speed <= 0.2 && status.Delayed > 0: // below 1/ratio in every case
		t.Errorf("%d commits waited, %v in all, though they are slow enough", status.Delayed, status.Delay)
	case speed >= 2 && status.Delayed == 0:
		t.Error("no commit waited")
	// Commits are throttled no more than the copied amount requires.
	case speed >= 2 && float64(commits) < 0.9*float64(lag)/(ratio-1):
		t.Errorf("%d commits only while %d transactions were copied", commits, lag+commits)
	}
	w.WantInSync("b1", "b2")
	w.WantEqual("b1", "b2")
}
