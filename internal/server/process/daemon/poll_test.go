package daemon

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A wakeup costs an idle server more than most polls do.
func TestPollsWakeTheProcessTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const polls, periods = 5, 10
		ctx, cancel := context.WithCancel(t.Context())
		var group sync.WaitGroup
		var mu sync.Mutex
		callsAt := map[int64]int{}
		note := func() {
			mu.Lock()
			defer mu.Unlock()
			callsAt[time.Now().UnixNano()]++
		}
		for range polls {
			group.Go(func() { poll(ctx, time.Second, note) })
			time.Sleep(170 * time.Millisecond)
		}
		time.Sleep(periods * time.Second)
		cancel()
		group.Wait()
		if want := polls + periods; len(callsAt) != want { // each poll also calls at its start
			t.Errorf("the numbers of calls by time are %v", callsAt)
		}
	})
}
