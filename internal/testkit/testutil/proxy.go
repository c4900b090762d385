package testutil

import (
	"context"
	"net"
	"strings"
	"sync"
	"testing"
	"time"
)

// Proxy accepts TCP connections on loopback and connects each to a server. It owns the connections
// and their goroutines, and leaves the faults of the simulated network to its caller.
type Proxy struct {
	listener net.Listener
	cancel   context.CancelFunc
	group    sync.WaitGroup

	mu    sync.Mutex // guards conns
	conns map[net.Conn]bool
}

// NewProxy starts a proxy that runs until the test ends or [Proxy.Close] is called, which also ends
// the context of dial and relay.
//
// For each client it calls dial, and disconnects the client if that fails. It then calls relay
// concurrently for both directions, and closes both connections when either call returns.
func NewProxy(t testing.TB, dial func(context.Context) (net.Conn, error), relay func(ctx context.Context, from, to net.Conn, toServer bool)) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	Must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	p := &Proxy{listener: l, cancel: cancel, conns: map[net.Conn]bool{}}
	serve := func(client net.Conn) {
		defer p.drop(client)
		if !p.track(ctx, client) {
			return
		}
		server, err := dial(ctx)
		if err != nil {
			return
		}
		defer p.drop(server)
		if !p.track(ctx, server) {
			return
		}
		p.group.Go(func() {
			defer p.drop(client, server)
			relay(ctx, server, client, false)
		})
		relay(ctx, client, server, true)
	}
	p.group.Go(func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			p.group.Go(func() { serve(client) })
		}
	})
	t.Cleanup(p.Close)
	return p
}

// Dial connects to a TCP address, or to a Unix socket if address contains a slash.
func Dial(ctx context.Context, address string) (net.Conn, error) {
	network := "tcp"
	if strings.Contains(address, "/") {
		network = "unix"
	}
	return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, network, address)
}

// track registers c for Cut. It returns false if the proxy is closing.
func (p *Proxy) track(ctx context.Context, c net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.conns[c] = true
	return ctx.Err() == nil
}

func (p *Proxy) drop(conns ...net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range conns {
		_ = c.Close() // it may be closed already
		delete(p.conns, c)
	}
}

// Address returns the address that clients connect to.
func (p *Proxy) Address() string { return p.listener.Addr().String() }

// Cut closes all current connections. A relay function may call it.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns {
		_ = c.Close() // it may be closed already
	}
}

// Reset is like Cut, but the peers see a reset instead of the end of the data.
func (p *Proxy) Reset() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.conns { // first all, because a relay closes the other side of a closed one
		if tcp, ok := c.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0) // it may be closed already
		}
	}
	for c := range p.conns {
		_ = c.Close() // likewise
	}
}

// Close stops the proxy and waits for its goroutines. It may be called more than once.
func (p *Proxy) Close() {
	_ = p.listener.Close() // it may be closed already
	p.cancel()
	p.Cut()
	p.group.Wait()
}
