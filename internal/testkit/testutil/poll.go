package testutil

import (
	"context"
	"testing"
	"time"
)

// Poll calls done at once and then at each interval, until it returns true or ctx ends. It reports
// whether done returned true.
func Poll(ctx context.Context, interval time.Duration, done func() bool) bool {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for !done() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// Eventually polls done, and ends the test unless it returns true within the timeout. It also works
// in a cleanup function, where the test's context has ended.
func Eventually(t testing.TB, timeout, interval time.Duration, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if !Poll(ctx, interval, done) {
		t.Fatalf("timed out after %v: %s", timeout, what)
	}
}

// Retry polls attempt until it succeeds, the timeout expires or ctx ends. It returns the last result.
func Retry(ctx context.Context, timeout, interval time.Duration, attempt func() error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	Poll(ctx, interval, func() bool {
		err = attempt()
		return err == nil
	})
	return err
}
