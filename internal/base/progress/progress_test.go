package progress_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/progress"
)

func TestMeterEstimatesTimeLeft(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var m progress.Meter
		after := func(what string, elapsed time.Duration, done float64, left time.Duration) {
			t.Helper()
			time.Sleep(elapsed)
			if d, l := m.Estimate(); d != done || l.Round(time.Second) != left {
				t.Errorf("%s: %v done and %v left, want %v and %v", what, d, l, done, left)
			}
		}
		after("waiting", time.Hour, 0, 0)
		m.Begin(0, 0.25).Report(1, 2)
		after("too early", 0, 0.125, 0)
		after("first step", time.Minute, 0.125, 7*time.Minute)
		time.Sleep(time.Minute)
		m.Begin(0.25, 0.5)
		after("silent step", time.Minute, 0.25, 5*time.Minute)
		after("overdue silent step", time.Hour, 0.25, 0)
		m.Begin(0.5, 1).Report(1, 4)
		after("last step at its own rate", time.Minute, 0.625, 3*time.Minute)
		m.Reset()
		m.Begin(0.5, 0.75).Report(1, 2)
		after("resumed", time.Minute, 0.625, 3*time.Minute)
	})
}
