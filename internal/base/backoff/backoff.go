// Package backoff computes exponentially growing delays between retries.
package backoff

import (
	"context"
	"time"
)

// Backoff yields delays that start at Min and double with each failure, up to Max. The bounds
// may be changed between calls. A Backoff is not safe for concurrent use.
type Backoff struct {
	Min, Max time.Duration

	delay time.Duration // the last result of Next; 0 after Reset
}

// Next records a failure and returns how long to wait before the next attempt.
func (b *Backoff) Next() time.Duration {
	if b.delay > b.Max/2 { // also prevents overflow
		b.delay = b.Max
	} else {
		b.delay = min(max(2*b.delay, b.Min), b.Max)
	}
	return b.delay
}

// Wait records a failure and sleeps until the next attempt is due. See [Sleep].
func (b *Backoff) Wait(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Current returns the latest delay, or 0 if nothing has failed since the last Reset.
func (b *Backoff) Current() time.Duration { return b.delay }

// Reset forgets all failures.
func (b *Backoff) Reset() { b.delay = 0 }

// Shorten forgets all failures but the first.
func (b *Backoff) Shorten() { b.delay = min(b.delay, b.Min) }

// Delay returns the delay of a [Backoff] from first to limit after the given number of
// consecutive failures. It serves callers that count failures themselves.
func Delay(first, limit time.Duration, failures int) time.Duration {
	b := Backoff{Min: first, Max: limit}
	for range min(failures, 64) { // 64 doublings reach any limit
		b.Next()
	}
	return b.delay
}

// UntilTick returns the time until the clock next shows a multiple of interval, which is at most interval. Polls that
// wait for it wake the process together, and a wakeup costs more than most polls.
func UntilTick(interval time.Duration) time.Duration {
	now := time.Now()
	return now.Truncate(interval).Add(interval).Sub(now)
}

// Sleep waits for d. It returns the error of ctx if ctx is done first.
func Sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
