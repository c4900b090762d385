package deadline_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// simulate runs test in parallel with other tests, on a simulated clock.
func simulate(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// hang is a call that blocks until its context is done.
func hang(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func detached(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Grace: 5 * time.Second, Start: func(f func()) bool {
		go f()
		return true
	}}
}

// busyRemote reports that it is busy until a given time, and then that it is unreachable.
type busyRemote struct {
	storage.Remote
	until time.Time
}

func (r busyRemote) Check(context.Context) error {
	if time.Now().Before(r.until) {
		return nil
	}
	return errors.New("unreachable")
}

// wantTimeout checks the text of a timeout, and the simulated time at which it occurred.
func wantTimeout(t *testing.T, err error, text string, start time.Time, after time.Duration) {
	t.Helper()
	if !errors.Is(err, context.DeadlineExceeded) || err.Error() != text || time.Since(start) != after {
		t.Errorf("got %v after %v, want the timeout %q after %v", err, time.Since(start), text, after)
	}
}

func TestPolicies(t *testing.T) {
	t.Parallel()
	const timeout = 10 * time.Second
	stepped := detached(time.Hour)
	stepped.Step = timeout
	tests := map[string]struct {
		policy deadline.Policy
		call   func(context.Context) error
		text   string
		after  time.Duration
	}{
		"fixed":    {deadline.Policy{Timeout: timeout}, hang, "context deadline exceeded", timeout},
		"detached": {detached(timeout), hang, "timed out after 10s: context deadline exceeded", timeout},
		"progress with an allowance": {
			deadline.Policy{Timeout: timeout, SinceProgress: true, Hint: "hint"},
			func(ctx context.Context) error {
				for range 3 {
					time.Sleep(9 * time.Second)
					deadline.ProgressOf(ctx).Report(deadline.Allowance(1000, 4<<20))
				}
				return hang(ctx)
			},
			"no answer for 10s (hint)", (27 + 2 + 10) * time.Second,
		},
		"only steps count against Step": {
			stepped,
			func(ctx context.Context) error {
				io.ReadAll(deadline.Reader(ctx, strings.NewReader("blob")))
				time.Sleep(time.Minute)
				_, err := deadline.Step(ctx, func(ctx context.Context) (int, error) { return 0, hang(ctx) })
				return err
			},
			"no answer for 10s: context deadline exceeded", time.Minute + timeout,
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				start := time.Now()
				wantTimeout(t, deadline.Do(t.Context(), test.policy, test.call), test.text, start, test.after)

				own := errors.New("the call's own error")
				if n, err := deadline.Call(t.Context(), test.policy, func(context.Context) (int, error) { return 7, own }); n != 7 || err != own {
					t.Errorf("a prompt call returned %d, %v", n, err)
				}

				ctx, cancel := context.WithCancel(t.Context())
				time.AfterFunc(time.Second, cancel)
				if err := deadline.Do(ctx, test.policy, hang); err != context.Canceled {
					t.Errorf("a canceled call returned %v", err)
				}
			})
		})
	}
}

func TestBusyRemoteRestartsTheTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		start := time.Now()
		p := deadline.ReadPolicy(10*time.Second, busyRemote{until: start.Add(25 * time.Second)})
		wantTimeout(t, deadline.Do(t.Context(), p, hang), "no answer for 10s (read-timeout)", start, 30*time.Second)
	})
}

func TestProgressReachesEnclosingCallsAndOpen(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ctx, cancel := deadline.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		p := deadline.Policy{Timeout: 10 * time.Second, SinceProgress: true}
		err := deadline.Do(ctx, p, func(ctx context.Context) error {
			return deadline.Do(ctx, p, func(ctx context.Context) error {
				for range 10 {
					time.Sleep(9 * time.Second)
					deadline.ProgressOf(ctx).Report(0)
				}
				return ctx.Err()
			})
		})
		if err != nil {
			t.Error(err)
		}
	})
}

func TestStillOpeningPostponesEveryEnclosingTimeout(t *testing.T) {
	simulate(t, func(t *testing.T) {
		outer, cancel := deadline.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		inner, cancel := deadline.WithTimeout(outer, time.Hour)
		defer cancel()
		began := time.Now()
		for range 5 {
			time.Sleep(50 * time.Second)
			storage.StillOpening(inner)
			if end, _ := inner.Deadline(); time.Until(end) != time.Minute {
				t.Errorf("after a report, the deadline is in %v, want a minute", time.Until(end))
			}
		}
		<-inner.Done()
		if took, want := time.Since(began), 310*time.Second; took != want || inner.Err() != context.DeadlineExceeded {
			t.Errorf("ended after %v with %v, want a timeout after %v", took, inner.Err(), want)
		}
	})
}

func TestWaitingForABusyServerIsNoProgressOfATakeover(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ctx := opening.ForMirror(t.Context(), false, func() { t.Error("progress was reported") })
		p := deadline.ReadPolicy(10*time.Second, busyRemote{until: time.Now().Add(time.Minute)})
		if err := deadline.Do(ctx, p, hang); err == nil {
			t.Error("the call succeeded")
		}
	})
}

func TestResultGoesEitherToTheCallerOrToLate(t *testing.T) {
	for name, c := range map[string]struct {
		work           func(context.Context) error
		returned, late int
	}{
		"in time":          {work: func(context.Context) error { return nil }, returned: 1},
		"after a hang":     {work: func(context.Context) error { time.Sleep(time.Minute); return nil }, late: 1},
		"cut short":        {work: func(ctx context.Context) error { <-ctx.Done(); return nil }, late: 1},
		"late, and failed": {work: hang},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T) {
				p, late := deadline.Abandoning(time.Second), make(chan any, 1)
				p.Late = func(result any) { late <- result }
				got, err := deadline.Call(t.Context(), p, func(ctx context.Context) (int, error) { return 1, c.work(ctx) })
				time.Sleep(time.Hour)
				if got != c.returned || len(late) != c.late {
					t.Errorf("got %d (%v) and %d late results, want %d and %d", got, err, len(late), c.returned, c.late)
				}
			})
		})
	}
}

func TestAbandonedCallCannotRunItsCallback(t *testing.T) {
	simulate(t, func(t *testing.T) {
		start, calls, late := time.Now(), 0, make(chan error)
		_, err := deadline.CallWithCallback(t.Context(), detached(10*time.Second), func() error { calls++; return nil },
			func(_ context.Context, callback func(context.Context) error) (int, error) {
				callback(context.Background())
				time.Sleep(time.Hour)
				late <- callback(context.Background())
				return 1, nil
			})
		wantTimeout(t, err, (&deadline.AbandonedError{After: 10 * time.Second}).Error(), start, 15*time.Second)
		if err := <-late; err == nil || calls != 1 {
			t.Errorf("the late callback returned %v, and the callback ran %d times, want once", err, calls)
		}
	})
}

func TestDetachedCallFailsIfItsOwnerHasClosed(t *testing.T) {
	t.Parallel()
	p := deadline.Policy{Timeout: time.Hour, Start: func(func()) bool { return false }}
	if err := deadline.Do(t.Context(), p, hang); !errors.Is(err, storage.ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
}

func TestWatchdogCountsOnlyWhileArmed(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ctx, w := deadline.NewWatchdog(t.Context(), 10*time.Second)
		defer w.Stop()
		for range 3 {
			time.Sleep(time.Hour)
			w.Arm()
			time.Sleep(9 * time.Second)
			w.Disarm()
		}
		if ctx.Err() != nil || w.Expired() {
			t.Fatal("expired although every step was in time")
		}
		w.Arm()
		if backoff.Sleep(ctx, 11*time.Second) == nil || !w.Expired() {
			t.Error("did not expire during a slow step")
		}
	})
}

func TestLazyContextStartsWhenAwaited(t *testing.T) {
	simulate(t, func(t *testing.T) {
		ctx := &deadline.LazyContext{Context: t.Context(), Timeout: 10 * time.Second}
		defer ctx.Release()
		if time.Sleep(time.Hour); ctx.Err() != nil {
			t.Fatal("expired before anything waited on it")
		}
		start := time.Now()
		wantTimeout(t, hang(ctx), "context deadline exceeded", start, 10*time.Second)

		unused := &deadline.LazyContext{Context: t.Context()}
		if unused.Expire(); unused.Err() == nil {
			t.Error("Expire did not cancel a context that nothing had waited on")
		}
	})
}

func TestLimiterAllowsNoBurstAfterIdleTime(t *testing.T) {
	simulate(t, func(t *testing.T) {
		for rate, want := range map[int64]time.Duration{0: 0, 1000: 4 * time.Second} {
			l := deadline.Limiter{Rate: rate}
			for range 2 {
				time.Sleep(time.Hour)
				start := time.Now()
				for range 5 {
					if err := l.Wait(t.Context(), 1000); err != nil {
						t.Fatal(err)
					}
				}
				if took, next := time.Since(start), l.Delay(3000); took != want || next != want {
					t.Errorf("rate %d: waited %v and predicts %v, want %v for both", rate, took, next, want)
				}
			}
		}
	})
}
