package backoff_test

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

func TestPollsThatStartApartWakeTogetherAndNeverLate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { // whose clock starts at a full second
		for _, want := range []time.Duration{1000, 600, 200, 800} {
			if got := backoff.UntilTick(time.Second); got != want*time.Millisecond {
				t.Errorf("at %v, the next tick is in %v", time.Now(), got)
			}
			_ = backoff.Sleep(t.Context(), 400*time.Millisecond)
		}
	})
}

func TestDelaysDoubleUpToMax(t *testing.T) {
	t.Parallel()
	b := backoff.Backoff{Min: 3, Max: 20}
	for i, want := range []time.Duration{3, 6, 12, 20, 20} {
		next, counted := b.Next(), backoff.Delay(3, 20, i+1)
		if next != want || b.Current() != want || counted != want {
			t.Errorf("failure %d: Next %d, Current %d, Delay %d, want %d", i+1, next, b.Current(), counted, want)
		}
	}
}

func TestDelayDoesNotOverflow(t *testing.T) {
	t.Parallel()
	if got := backoff.Delay(1, math.MaxInt64, math.MaxInt); got != math.MaxInt64 {
		t.Errorf("got %d, want the limit", got)
	}
}

func TestResetAndShorten(t *testing.T) {
	t.Parallel()
	b := backoff.Backoff{Min: 3, Max: 20}
	if b.Shorten(); b.Current() != 0 {
		t.Errorf("Shorten without a failure left a delay of %d", b.Current())
	}
	b.Next()
	b.Next()
	if b.Shorten(); b.Current() != 3 || b.Next() != 6 {
		t.Error("Shorten did not return to the state after the first failure")
	}
	if b.Reset(); b.Current() != 0 || b.Next() != 3 {
		t.Error("Reset did not return to the initial state")
	}
}

func TestChangedBoundsApplyAtOnce(t *testing.T) {
	t.Parallel()
	b := backoff.Backoff{Min: 1, Max: 1000}
	b.Next()
	if b.Min = 100; b.Next() != 100 {
		t.Errorf("got %d, want the raised Min", b.Current())
	}
	if b.Min, b.Max = 1, 10; b.Next() != 10 {
		t.Errorf("got %d, want the lowered Max", b.Current())
	}
}

func TestWaitStopsWithContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		b, start := backoff.Backoff{Min: 2 * time.Second, Max: time.Minute}, time.Now()
		if err := b.Wait(ctx); err != nil || time.Since(start) != 2*time.Second {
			t.Errorf("first wait: %v after %v", err, time.Since(start))
		}
		if err := b.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 5*time.Second {
			t.Errorf("second wait: %v after %v", err, time.Since(start))
		}
		if err := backoff.Sleep(ctx, 0); err == nil {
			t.Error("a sleep of zero ignored the expired context")
		}
	})
}
