package deadline_test

import (
	"context"
	"iter"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// slowly yields three values, one every nine seconds, and then hangs.
func slowly[T any](ctx context.Context) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		var zero T
		for range 3 {
			if !yield(zero, backoff.Sleep(ctx, 9*time.Second)) {
				return
			}
		}
		yield(zero, hang(ctx))
	}
}

// wantTimeoutAtFourthStep consumes a sequence from slowly, and takes an hour for each value.
func wantTimeoutAtFourthStep[T any](t *testing.T, seq iter.Seq2[T, error]) {
	t.Helper()
	start := time.Now()
	for _, err := range seq {
		if err != nil {
			wantTimeout(t, err, "no answer for 10s (read-timeout)", start, 3*time.Hour+37*time.Second)
			return
		}
		<-time.After(time.Hour)
	}
	t.Error("the iteration ended without an error")
}

func TestIterateBoundsEachStep(t *testing.T) {
	simulate(t, func(t *testing.T) {
		wantTimeoutAtFourthStep(t, deadline.Iterate(t.Context(), deadline.ReadPolicy(10*time.Second, nil), slowly[int]))
	})
}
