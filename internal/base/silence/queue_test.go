package silence_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/silence"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

func TestAQueuedCallIsSilentOnlyWhileTheCallAheadIs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := silence.NewQueue()
		var first, second, beside silence.Tracker
		for _, call := range []*silence.Tracker{&first, &second, &beside} {
			call.Init(t.Context(), q)
		}
		first.Enqueue()
		second.Enqueue()
		first.Begin()
		want := func(call *silence.Tracker, elapsed, silence time.Duration) {
			t.Helper()
			if got := call.Silence(elapsed); got != silence {
				t.Errorf("silent for %v, want %v", got, silence)
			}
		}
		time.Sleep(8 * time.Second)
		deadline.Report(&first)
		time.Sleep(2 * time.Second)
		want(&first, 10*time.Second, 2*time.Second)
		want(&second, 10*time.Second, 2*time.Second)
		want(&beside, 10*time.Second, 10*time.Second)

		deadline.ProgressOf(&first).Report(time.Hour)
		want(&second, 0, -time.Hour)
		second.Begin() // the allowance has ended with its call
		time.Sleep(time.Second)
		deadline.Report(&first)
		want(&second, time.Second, time.Second)
	})
}
