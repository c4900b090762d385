package opening

import (
	"context"
	"io"
	"time"
)

// OrAbandon calls open, and gives up after timeout without progress, even on a disk that hangs. A result that
// arrives later is closed, if it is an [io.Closer].
func OrAbandon[T any](ctx context.Context, timeout time.Duration, open func(context.Context) (T, error)) (none T, _ error) {
	ctx, cancel := WithIdleTimeout(ctx, timeout)
	defer cancel()
	var result T
	done := make(chan error)
	go func() {
		var err error
		result, err = open(ctx)
		select {
		case done <- err:
		case <-ctx.Done():
			if c, ok := any(result).(io.Closer); ok && err == nil {
				_ = c.Close() // nothing was written
			}
		}
	}()
	select {
	case err := <-done:
		return result, err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}
