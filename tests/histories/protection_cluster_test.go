package histories_test

import (
	"context"
	"errors"
	"net"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// protCluster has a host for each backend, named like it. Each mirror has a new term, and a random leader.
type protCluster struct {
	r      *protRun
	lock   *clustertest.Election
	term   cluster.Term
	leader string
	hosts  map[string]*protHost
}

func newProtCluster(r *protRun) protHosts {
	return &protCluster{r: r, hosts: make(map[string]*protHost)}
}

func (c *protCluster) lead(cfg *raidstorage.Config) uint64 {
	r := c.r
	if c.lock == nil {
		c.lock = clustertest.New(52 * protWeek) // outlasts the history
	} else {
		r.must("release the leader lock", c.term.Resign(r.ctx))
	}
	c.leader = protPick(r, append(r.full(), "a host without a backend")...)
	r.note("%s leads", c.leader)
	var err error
	c.term, err = c.lock.Take(r.ctx, cluster.Host{Name: c.leader}, cluster.AnyTerm)
	r.must("acquire the leader lock", err)
	cfg.Membership, cfg.CountStale = c.term.Register("main"), true
	return c.term.Number()
}

func (c *protCluster) reach(b raidstorage.Backend) raidstorage.Backend {
	host, term, leader := c.hosts[b.Name], c.term, c.leader
	if host == nil {
		host = newProtHost(b, c.r.dir)
		c.hosts[b.Name] = host
	}
	b.Near = b.Name == leader
	b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
		if b.Near {
			return host.exporter.Export(ctx, term.Number())
		}
		return remote.Dial(ctx, remote.DialOptions{
			Address: host.Addr().String(), Member: "main/" + b.Name, Host: leader, Term: term.Number(), Confirm: term.Confirm,
			Client: zeoclient.Options{Dial: host.dial, TempDir: c.r.dir},
		})
	}
	return b
}

func (c *protCluster) crashLeader() func() {
	c.lock.On(clustertest.Always(clustertest.Fault{Fails: true}))
	return func() { c.lock.On(nil) }
}

func (c *protCluster) closeBackends() (err error) {
	for _, host := range c.hosts {
		err = errors.Join(err, host.port.Close(), <-host.served, host.exporter.Close())
	}
	clear(c.hosts)
	return err
}

// protHost exports a backend. It is the listener of its own port, whose connections are pipes.
type protHost struct {
	exporter *remote.Exporter
	port     *remote.Server
	served   chan error

	calls   chan net.Conn
	closed  chan struct{}
	closing sync.Once
}

func newProtHost(b raidstorage.Backend, tempDir string) *protHost {
	h := &protHost{exporter: remote.NewExporter(b.Open), served: make(chan error, 1), calls: make(chan net.Conn), closed: make(chan struct{})}
	h.port = remote.NewServer(remote.ServerConfig{Exporter: func(string) *remote.Exporter { return h.exporter }, ZEO: zeoserver.Config{TempDir: tempDir}})
	go func() { h.served <- h.port.Serve(h) }()
	return h
}

func (h *protHost) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case h.calls <- far:
		return near, nil
	case <-h.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (h *protHost) Accept() (net.Conn, error) {
	select {
	case conn := <-h.calls:
		return conn, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

func (h *protHost) Close() error {
	h.closing.Do(func() { close(h.closed) })
	return nil
}

func (h *protHost) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1} }
