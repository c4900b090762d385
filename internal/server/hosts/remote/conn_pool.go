package remote

import "context"

// maxIdleConns bounds the connections that a client keeps for later calls. Streams and repeatable RPCs share the
// pool, because handshakes are the largest cost of a takeover with many databases.
const maxIdleConns = 5

// keptConn is a connection that carries one call after another. Closing the client closes it.
type keptConn struct {
	*rpcConn
	offer      *offer // identifies the session
	unregister func() bool
	received   <-chan struct{} // closed when the latest stream has received its result; nil if that is known
}

func (c *keptConn) discard() {
	c.unregister()
	c.abort()
}

// isDraining reports whether the host has yet to end a stream that its caller has stopped.
func (c *keptConn) isDraining() bool {
	select {
	case <-c.received:
		return false
	default:
		return c.received != nil
	}
}

// dialKept opens a connection that may be kept.
func (c *client) dialKept(ctx context.Context, capability string) (*keptConn, error) {
	offer := c.offer.Load()
	conn, err := c.dialRPC(ctx, capability)
	if err != nil {
		return nil, err
	}
	return &keptConn{rpcConn: conn, offer: offer, unregister: context.AfterFunc(c.ctx, conn.abort)}, nil
}

// takeIdle returns an idle connection to the current session, or nil.
func (c *client) takeIdle() *keptConn {
	for {
		select {
		case conn := <-c.idle:
			if conn.offer == c.offer.Load() {
				return conn
			}
			conn.discard()
		default:
			return nil
		}
	}
}

// takeReady is takeIdle without the draining connections. Their streams may wait for a hung disk, which a query may not need.
func (c *client) takeReady() *keptConn {
	for range len(c.idle) {
		conn := c.takeIdle()
		if conn == nil || !conn.isDraining() {
			return conn
		}
		c.keepIdle(conn)
	}
	return nil
}

// keepIdle keeps conn for a later call, or closes it if enough are kept.
func (c *client) keepIdle(conn *keptConn) {
	select {
	case c.idle <- conn:
	default:
		conn.discard()
	}
}

func (c *client) discardIdle() {
	for conn := c.takeIdle(); conn != nil; conn = c.takeIdle() {
		conn.discard()
	}
}
