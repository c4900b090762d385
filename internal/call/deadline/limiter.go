package deadline

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// shortestWait is the shortest delay that a Limiter imposes; timers are too coarse for less.
const shortestWait = 10 * time.Millisecond

// Limiter limits a transfer rate. It allows no bursts: time in which less was transferred than the
// rate allows is not made up for. A Limiter is not safe for concurrent use.
type Limiter struct {
	// Rate is in bytes per second; 0 means unlimited. It may be changed between calls.
	Rate int64

	due time.Time // when the bytes counted so far are paid for
}

// Wait counts bytes, and waits until the bytes counted before them are due.
func (l *Limiter) Wait(ctx context.Context, bytes int64) error {
	if l.Rate <= 0 {
		return nil
	}
	now := time.Now()
	if l.due.Before(now) {
		l.due = now
	}
	early := l.due.Sub(now)
	l.due = l.due.Add(TransferTime(bytes, l.Rate))
	if early < shortestWait {
		return nil
	}
	return backoff.Sleep(ctx, early)
}

// Delay returns for how long the limiter may delay a transfer of bytes that starts now.
func (l *Limiter) Delay(bytes int64) time.Duration {
	if l.Rate <= 0 {
		return 0
	}
	return max(0, time.Until(l.due)) + TransferTime(bytes, l.Rate)
}

// TransferTime returns how long bytes take at a rate in bytes per second.
func TransferTime(bytes, rate int64) time.Duration {
	return time.Duration(float64(bytes) / float64(rate) * float64(time.Second))
}
