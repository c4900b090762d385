// Package door is a failover proxy for ZEO clients that runs on the application's host. It relays bytes
// between the clients and the first server that answers, and disconnects the clients when that server is
// lost. This package calls that server the leader, although it can be a standby of a cluster. It uses a
// read-only server only while no writable one answers.
//
// The ZEO client cannot detect this itself, because it has no response timeout: a call to a hung or
// partitioned server returns only when the operating system gives up, after about 15 minutes or never. The
// proxy therefore pings the leader continuously on a connection of its own. When the leader stops
// responding, the proxy closes the client connections. The clients reconnect immediately and reach the next
// leader. A client that has voted stays connected until its transaction ends or the server has been silent
// for 15 s, because it may already have committed in another database. The proxy cannot see votes in a TLS
// connection that passes through it.
//
// While there is no leader, the proxy accepts connections and delays the handshake. The ZEO client waits
// for the handshake and proceeds as soon as it arrives, whereas it would back off from an address that
// refuses or closes connections.
//
// With [Options.CacheBytes], the proxy is a ZEO server itself. It answers loads from a memory cache that the
// leader fills by reading ahead, forwards commits, and keeps its clients connected during a failover.
package door

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Options configures the proxy. Zero values select the defaults.
type Options struct {
	// Servers lists the addresses of all servers that can become the leader. At least one is required. An
	// address is "host:port" or, if it contains a slash, the path of a Unix socket. Only one server at a
	// time is expected to send a ZEO handshake.
	Servers []string
	// TLS configures the proxy's health check connection to servers that require TLS. Nil means no
	// encryption. Traffic between clients and servers is relayed unchanged. With CacheBytes, TLS applies to
	// all connections to servers instead, and clients of the listener act with its certificate.
	TLS *tls.Config
	// CacheBytes is the size of a cache that all clients share, divided equally among the storages. While
	// no listed server supports that, the proxy only relays. Blobs and large transactions pass through
	// [os.TempDir]. 0 disables the cache.
	CacheBytes int64
	// Name identifies a caching proxy in the servers' logs and lists of clients. The default is its address.
	Name string
	// MaxClients limits the number of concurrent clients. Further clients wait. The default is 1000.
	MaxClients int
	// Logger receives messages when a leader is found or lost. Nil disables logging.
	Logger *slog.Logger

	dial func(ctx context.Context, network, address string) (net.Conn, error)
}

const defaultMaxClients = 1000

// Validate checks the options and returns a [*storage.InvalidError] for each problem, joined.
func (o Options) Validate() error {
	var errs []error
	invalid := func(reason string) {
		errs = append(errs, &storage.InvalidError{Op: "proxy options", Reason: reason})
	}
	if len(o.Servers) == 0 {
		invalid("at least one server is required")
	}
	if slices.Contains(o.Servers, "") {
		invalid("a server address is empty")
	}
	if o.MaxClients < 0 {
		invalid("the client limit must not be negative")
	}
	if o.CacheBytes < 0 {
		invalid("the cache size must not be negative")
	}
	return errors.Join(errs...)
}

// proxy is the state of a running Serve.
type proxy struct {
	Options

	mu      sync.Mutex
	leader  *leader       // nil while no leader is known
	changed chan struct{} // closed when leader changes
}

// leader is a server that is, or just was, the leader.
type leader struct {
	clients *clientSet
	lost    context.Context // done when it gets no new clients

	gateway *zeoserver.Server // if not nil, it serves the clients, and the other fields are unset
}

// Serve accepts clients on l and relays them to the leader until ctx is done. It then closes l and all
// connections, waits for them to finish, and returns nil. It returns an error if the options are invalid or
// l fails. After closing l, it gives transactions that have voted up to 10 s to finish. A TLS connection
// that passes through the proxy gets all of that time.
func Serve(ctx context.Context, l net.Listener, o Options) error {
	if err := o.Validate(); err != nil {
		return errors.Join(err, l.Close())
	}
	o.MaxClients = cmp.Or(o.MaxClients, defaultMaxClients)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if o.dial == nil {
		o.dial = (&net.Dialer{}).DialContext
	}
	if o.CacheBytes > 0 && o.TLS != nil { // clients must not depend on whether the proxy relays
		o.dial, o.TLS = (&tls.Dialer{Config: o.TLS}).DialContext, nil
	}
	d := &proxy{Options: o, changed: make(chan struct{})}
	// The listener closes first, so that disconnected clients do not return to it.
	serving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { d.trackLeader(serving) })
	defer running.Wait()
	defer cancel()
	closing := context.AfterFunc(ctx, func() { l.Close() })
	defer func() {
		if closing() {
			l.Close()
		}
	}()
	return d.accept(ctx, l, &running, func(client net.Conn) { d.serve(serving, client) })
}

// accept accepts clients. Above the limit they wait in the listen queue, because a client that is
// accepted and then dropped treats that as a refusal.
func (d *proxy) accept(ctx context.Context, l net.Listener, running *sync.WaitGroup, serve func(net.Conn)) error {
	slots := make(chan struct{}, d.MaxClients)
	warn := func(err error) { d.Logger.Warn("cannot accept a client", "err", err) }
	for {
		select {
		case slots <- struct{}{}:
		default:
			d.Logger.Warn("client limit reached; new clients wait", "limit", d.MaxClients)
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return nil
			}
		}
		switch client, err := netio.Accept(ctx, l, backoff.Backoff{Min: time.Second, Max: time.Second}, warn); {
		case err == nil:
			running.Go(func() {
				defer func() { <-slots }()
				serve(client)
			})
		case ctx.Err() != nil:
			return nil
		default:
			return err
		}
	}
}

// network returns the network of an address.
func network(address string) string {
	if strings.Contains(address, "/") {
		return "unix"
	}
	return "tcp"
}

// currentLeader returns the leader, or nil, and a channel that is closed when that changes.
func (d *proxy) currentLeader() (*leader, <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.leader, d.changed
}

// setLeader directs new clients to l. If l is nil, they wait.
func (d *proxy) setLeader(l *leader) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.leader = l
	close(d.changed)
	d.changed = make(chan struct{})
}
