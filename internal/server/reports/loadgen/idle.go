package loadgen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
)

// Idle is a set of clients that only receive invalidations, as most clients of a site do at any
// moment.
type Idle struct {
	conns []*conn
	group *errgroup.Group
}

// idleReadSize is how much input an idle client lets accumulate before it reads, where the platform
// supports that, so that it uses almost no CPU time.
const idleReadSize = 16 << 10

// Listen connects n idle clients. The returned context is canceled if the server disconnects one of
// them.
func Listen(ctx context.Context, target Target, n int) (*Idle, context.Context, error) {
	conns, err := connect(ctx, target, n, func(_ int, c *conn) error {
		return errors.Join(setLowWaterMark(c.net, idleReadSize), c.setDeadline(time.Time{}))
	})
	if err != nil {
		return nil, nil, err
	}
	group, connected := errgroup.WithContext(ctx)
	idle := &Idle{conns: conns, group: group}
	for _, c := range conns {
		group.Go(func() error {
			buf := make([]byte, idleReadSize)
			for {
				if _, err := c.net.Read(buf); err != nil {
					if errors.Is(err, net.ErrClosed) {
						return nil // closed by Close
					}
					return fmt.Errorf("%s: idle client lost its connection: %w", target.Address, err)
				}
			}
		})
	}
	return idle, connected, nil
}

// Close disconnects the clients. It returns an error if the server had disconnected one.
func (i *Idle) Close() error {
	closeAll(i.conns)
	return i.group.Wait()
}
