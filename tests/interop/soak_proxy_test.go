//go:build interop

package interop_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// proxy simulates the network between the mirror and a backend's server. It can reset and refuse
// connections, or go silent as if the peer had vanished.
type proxy struct {
	address string // the listening address
	target  string // set before the first connection
	conns   *testutil.Proxy

	mu   sync.Mutex // guards the fields below
	free sync.Cond  // signaled when held becomes false
	held bool       // no data is forwarded
	cut  bool       // connections are refused
}

func newProxy(t *testing.T) *proxy {
	t.Helper()
	p := new(proxy)
	p.free.L = &p.mu
	p.conns = testutil.NewProxy(t, p.dial, p.relay)
	p.address = p.conns.Address()
	t.Cleanup(func() { p.set(false, true) })
	return p
}

// set changes the state of the network. Cutting it resets all connections.
func (p *proxy) set(held, cut bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.held, p.cut = held, cut; cut {
		p.conns.Reset()
	}
	p.free.Broadcast()
}

func (p *proxy) dial(ctx context.Context) (net.Conn, error) {
	if !p.pass() {
		return nil, errors.New("the network is cut")
	}
	return testutil.Dial(ctx, p.target)
}

// relay forwards data until one side closes, and passes a reset on.
func (p *proxy) relay(_ context.Context, from, to net.Conn, _ bool) {
	buf := make([]byte, 64<<10)
	for {
		n, err := from.Read(buf)
		if !p.pass() {
			return
		}
		if n > 0 {
			if _, err := to.Write(buf[:n]); err != nil {
				return
			}
		}
		if err != nil {
			if err != io.EOF {
				to.(*net.TCPConn).SetLinger(0)
			}
			return
		}
	}
}

// pass waits while the network is held, and reports whether it is intact.
func (p *proxy) pass() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.held {
		p.free.Wait()
	}
	return !p.cut
}
