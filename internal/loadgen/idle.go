package loadgen

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"golang.org/x/sync/errgroup"
)

// Idle are clients that ask for nothing, as most of a site's do at any moment. They are told
// of what others commit.
type Idle struct {
	conns []*conn
	group *errgroup.Group
}

// atOnce is how many bytes an idle client lets come together before it reads them, where the
// system can do that: it takes next to no time from what is measured.
const atOnce = 16 << 10

// Listen connects n idle clients. The context that it returns ends when the server drops one of
// them.
func Listen(ctx context.Context, target Target, n int) (*Idle, context.Context, error) {
	conns, err := connect(ctx, target, n, func(_ int, c *conn) error {
		return errors.Join(readSeldom(c.net, atOnce), c.until(time.Time{}))
	})
	if err != nil {
		return nil, nil, err
	}
	group, connected := errgroup.WithContext(ctx)
	idle := &Idle{conns: conns, group: group}
	for _, c := range conns {
		group.Go(func() error {
			buf := make([]byte, atOnce)
			for {
				if _, err := c.net.Read(buf); err != nil {
					if errors.Is(err, net.ErrClosed) {
						return nil // Close
					}
					return fmt.Errorf("%s: idle client lost its connection: %w", target.Address, err)
				}
			}
		})
	}
	return idle, connected, nil
}

// Close disconnects them. It returns an error if the server has dropped one before.
func (i *Idle) Close() error {
	closeAll(i.conns)
	return i.group.Wait()
}
