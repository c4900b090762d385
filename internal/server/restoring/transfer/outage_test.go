package transfer

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestOutageIsAwaitedForAMinuteAfterTheLastProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, started, down := &copier{Job: Job{Warn: func(string) {}}}, time.Now(), errors.New("down")
		err := c.retryDuringOutage(t.Context(), func() error {
			if c.storeFailures.Add(1); c.result.Transactions == 0 && time.Since(started) > 50*time.Second {
				c.result.Transactions, started = 1, time.Now()
			}
			return down
		})
		if waited := time.Since(started); err != down || c.result.Transactions == 0 || waited < maxOutage || waited > maxOutage+maxRetryDelay {
			t.Errorf("gave up %v after %d transactions, with %v", waited, c.result.Transactions, err)
		}
	})
}
