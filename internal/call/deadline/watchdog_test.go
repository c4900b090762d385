package deadline_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

func TestCallThatHangsAfterManyQuickOnesExpiresOnTime(t *testing.T) {
	for quick := 1; quick < 1200; quick += 1 + quick/80*300 {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := deadline.WithTimeout(t.Context(), time.Second)
			defer cancel()
			const timeout = 200 * time.Millisecond
			calls := deadline.NewSeries(ctx, deadline.Policy{Timeout: timeout})
			defer calls.Stop()
			for range quick {
				if err := calls.Do(func(ctx context.Context) error { return backoff.Sleep(ctx, time.Millisecond) }); err != nil {
					t.Fatal(err)
				}
			}
			_ = calls.Do(func(ctx context.Context) error {
				deadline.ProgressOf(ctx).Report(time.Hour) // for this call only
				return nil
			})
			began := time.Now()
			err := calls.Do(hang)
			if took := time.Since(began); !errtype.Is[*storage.LateError](err) || took < timeout || took > timeout+10*time.Millisecond {
				t.Errorf("after %d calls, the next took %v: %v", quick, took, err)
			}
		})
	}
}
