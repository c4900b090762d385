//go:build !linux

package loadgen

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

// drive runs all clients until end, and waits for outstanding replies until deadline.
func drive(ctx context.Context, clients []client, end, deadline time.Time) error {
	group, ctx := errgroup.WithContext(ctx)
	defer context.AfterFunc(ctx, func() {
		for _, c := range clients {
			c.close()
		}
	})()
	for _, c := range clients {
		if err := c.setDeadline(deadline); err != nil {
			return err
		}
		group.Go(func() error { return c.work(end) })
	}
	return group.Wait()
}
