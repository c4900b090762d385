package door

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// With Options.CacheBytes, the proxy serves clients from a gateway whenever the leader accepts one. It
// relays to any other server, so that applications keep working during an upgrade or a partial outage.

const (
	// failoverTimeout is how long the gateway keeps its clients without a leader.
	failoverTimeout = 15 * time.Second
	// standbyDelay is how long the proxy looks for the leader before it relays to a standby, and the
	// delay between further searches.
	standbyDelay = 2 * time.Second
	// readOnlyDelay is how long it looks before it uses a read-only server, so that a writable standby comes first.
	readOnlyDelay = standbyDelay + 2*retryInterval
	// clientMemory limits the memory for messages and transactions in transit.
	clientMemory = 256 << 20
)

// These are the reasons for relaying.
var (
	errNoGateways = errors.New("caching requires zeoraid on the server")
	errStandby    = errors.New("the server is a standby or a proxy, and the leader is not listed or not reachable")
	errIncomplete = errors.New("one of the server's storages is unavailable")
)

var errReadOnly = errors.New("the server is read-only")

// These end the use of a makeshift candidate.
var (
	errLeaderFound   = errors.New("the leader is reachable")
	errWritableFound = errors.New("a writable server is reachable")
)

// candidate is a server that can take clients.
type candidate struct {
	server   string
	settings *gatewayproto.Settings // nil unless it accepts a gateway
	refusal  error                  // why it does not, if the proxy has a cache
	readOnly bool                   // another server might accept writers
}

// drawback returns why the proxy uses the server only until it finds a better one, and for how long
// it looks for that first. It returns nil unless the server is such a makeshift.
func (c candidate) drawback() (time.Duration, error) {
	switch {
	case c.readOnly:
		return readOnlyDelay, errReadOnly
	case errors.Is(c.refusal, errStandby), errors.Is(c.refusal, errIncomplete):
		return standbyDelay, c.refusal
	}
	return 0, nil
}

// assess is like examine, but also finds out whether the server is read-only.
func (d *proxy) assess(ctx context.Context, server string) (candidate, error) {
	c, err := d.examine(ctx, server)
	if err == nil && len(d.Servers) > 1 {
		c.readOnly, err = d.refusesWriters(ctx, server)
	}
	return c, err
}

// examine connects to a server to find out how it can take clients.
func (d *proxy) examine(ctx context.Context, server string) (candidate, error) {
	c := candidate{server: server}
	if d.CacheBytes == 0 {
		l, err := d.connect(ctx, server, time.Now().Add(responseTimeout))
		if err == nil {
			l.close()
		}
		return c, err
	}
	names, err := d.storageNames(ctx, server)
	if err != nil {
		return c, err
	}
	found, errs := make([]candidate, len(names)), make([]error, len(names))
	var group sync.WaitGroup
	for i, name := range names {
		group.Go(func() { found[i], errs[i] = d.examineStorage(ctx, server, name) })
	}
	group.Wait()
	i := slices.Index(errs, nil)
	if i < 0 {
		return c, errs[0]
	}
	if err := cmp.Or(errs...); err != nil && found[i].settings != nil { // a gateway starts only with all storages
		return candidate{server: server, refusal: fmt.Errorf("%w: %w", errIncomplete, err)}, nil
	}
	return found[i], nil
}

// examineStorage finds out whether a server accepts a gateway for one storage.
func (d *proxy) examineStorage(ctx context.Context, server, name string) (candidate, error) {
	c := candidate{server: server}
	l, err := d.register(ctx, server, gatewayproto.Prefix+name, asReader, time.Now().Add(responseTimeout))
	if refusal, ok := errors.AsType[*zeowire.Exception](err); ok {
		switch refusal.Class {
		case zeowire.ClassValueError: // no storage has the gateway's name
			c.refusal, err = errNoGateways, nil
		case zeowire.ClassStorageTxn:
			c.refusal, err = errStandby, nil
		}
		return c, err
	}
	if err != nil {
		return c, err
	}
	defer l.close()
	reply, err := l.call(gatewayproto.MethodSettings)
	if err != nil {
		return c, err
	}
	c.settings = new(gatewayproto.Settings)
	return c, gatewayproto.Decode(reply, c.settings)
}

// runGateway serves the clients from a gateway until that has to disconnect them, or ctx is done. If c is read-only,
// it also returns when it has found a writable server.
func (d *proxy) runGateway(ctx context.Context, c candidate) {
	cfg := gateway.Config{
		Leaders: func() ([]string, error) { return d.Servers, nil },
		Timeout: failoverTimeout,
		ZEO:     zeoserver.Config{Logger: d.Logger, MaxConnections: d.MaxClients, MemoryBytes: clientMemory},
		Client:  zeoclient.Options{Dial: d.dial, CacheBytes: d.CacheBytes, Label: d.Name},
	}
	if c.readOnly {
		d.Logger.Warn("no server accepts writers; following a read-only one", "server", c.server)
	} else if len(d.Servers) > 1 {
		cfg.CheckReadOnly = d.checkWritable
	}
	err := d.untilBetter(ctx, c, func(ctx context.Context) error {
		return gateway.RunProxy(ctx, cfg, *c.settings, func(server *zeoserver.Server) {
			if server == nil {
				d.setLeader(nil)
			} else {
				d.setLeader(&leader{gateway: server})
			}
		})
	})
	if ctx.Err() == nil {
		d.Logger.Warn("dropped the cache and disconnected the clients", "reason", err)
		_ = backoff.Sleep(ctx, retryInterval)
	}
}

// monitorCandidate is like monitor. For a makeshift it also returns when it has found a better server.
func (d *proxy) monitorCandidate(ctx context.Context, c candidate) error {
	if c.refusal != nil {
		d.Logger.Warn("relaying without the cache", "server", c.server, "reason", c.refusal)
	}
	if c.readOnly {
		d.Logger.Warn("no server accepts writers; relaying to a read-only one", "server", c.server)
	}
	return d.untilBetter(ctx, c, func(ctx context.Context) error { return d.monitor(ctx, c.server) })
}

// untilBetter calls use. If c is a makeshift, it cancels that call when it has found a better server, and returns why.
func (d *proxy) untilBetter(ctx context.Context, c candidate, use func(context.Context) error) error {
	if _, drawback := c.drawback(); drawback == nil {
		return use(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var searching sync.WaitGroup
	defer searching.Wait()
	for _, server := range d.Servers {
		if server == c.server && d.CacheBytes == 0 { // if it becomes writable, the clients are there already
			continue
		}
		searching.Go(func() {
			for backoff.Sleep(ctx, standbyDelay) == nil {
				if advantage := d.advantage(ctx, server, c); advantage != nil {
					cancel(fmt.Errorf("%w at %s", advantage, server))
				}
			}
		})
	}
	cancel(use(ctx))
	return context.Cause(ctx)
}

// advantage returns why server is better than the makeshift c, or nil. Writers count for more than the cache.
func (d *proxy) advantage(ctx context.Context, server string, c candidate) error {
	found, err := d.examine(ctx, server)
	addsCache := found.settings != nil && c.settings == nil
	if err != nil || !addsCache && !c.readOnly {
		return nil
	}
	if len(d.Servers) > 1 {
		if found.readOnly, err = d.refusesWriters(ctx, server); err != nil {
			return nil
		}
	}
	switch {
	case addsCache && (c.readOnly || !found.readOnly):
		return errLeaderFound
	case c.readOnly && !found.readOnly:
		return errWritableFound
	}
	return nil
}
