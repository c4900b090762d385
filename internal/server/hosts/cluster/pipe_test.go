package cluster_test

import (
	"context"
	"net"
)

// pipeListener is a listener in simulated time.
type pipeListener chan net.Conn

// dial connects to the listener, like net.Dialer.DialContext.
func (p pipeListener) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case p <- far:
		return near, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (p pipeListener) Accept() (net.Conn, error) {
	if nc, ok := <-p; ok {
		return nc, nil
	}
	return nil, net.ErrClosed
}

// Close implements net.Listener.
func (p pipeListener) Close() error { return nil }

// Addr implements net.Listener.
func (p pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }
