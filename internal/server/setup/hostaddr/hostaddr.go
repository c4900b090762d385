// Package hostaddr keeps the last known IP addresses of a cluster's hosts, so that no connection between
// them waits for a name server or fails with it.
package hostaddr

import (
	"cmp"
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// fallbackDelay is the head start of each address over the next one, as in [net.Dialer].
const fallbackDelay = 300 * time.Millisecond

// Table holds the addresses of names, in the order of preference.
type Table map[string][]netip.Addr

// Cache holds the result of the last successful lookup of each name. It is safe for concurrent use. The zero
// value and nil are empty.
type Cache struct {
	mu     sync.Mutex // guards the fields below
	table  Table      // replaced, not modified
	failed map[string]bool
}

// Table returns the known addresses, which the caller must not modify.
func (c *Cache) Table() Table {
	if c == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.table
}

// Restore replaces the known addresses, as with those of an earlier process.
func (c *Cache) Restore(t Table) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.table = t
}

// Failed reports whether the last lookup of name has failed.
func (c *Cache) Failed(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failed[name]
}

// Lookup has the contract of [net.Resolver.LookupNetIP].
type Lookup func(ctx context.Context, network, name string) ([]netip.Addr, error)

// Refresh looks name up, and keeps its former addresses if that fails.
func (c *Cache) Refresh(ctx context.Context, lookup Lookup, name string) {
	found, _ := lookup(ctx, "ip", name)
	for i, ip := range found {
		found[i] = ip.Unmap()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed == nil {
		c.failed = make(map[string]bool)
	}
	c.failed[name] = len(found) == 0
	if len(found) > 0 && !slices.Equal(sorted(found), sorted(c.table[name])) { // name servers rotate their answers
		next := make(Table)
		maps.Copy(next, c.table)
		next[name] = found
		c.table = next
	}
}

func sorted(all []netip.Addr) []netip.Addr {
	return slices.SortedFunc(slices.Values(all), netip.Addr.Compare)
}

// ListenHost returns the known address that [net.Listen] would choose for name, or else name.
func (c *Cache) ListenHost(name string) string {
	all := c.Table()[name]
	if len(all) == 0 {
		return name
	}
	return all[max(0, slices.IndexFunc(all, netip.Addr.Is4))].String()
}

// Dial is like [net.Dialer.DialContext], but uses the known addresses of a name, if there are any.
func (c *Cache) Dial(ctx context.Context, network, address string) (conn net.Conn, err error) {
	var dialer net.Dialer
	name, port, _ := net.SplitHostPort(address)
	all := c.Table()[name]
	if len(all) == 0 {
		return dialer.DialContext(ctx, network, address)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, errs := make([]net.Conn, len(all)), make([]error, len(all))
	var group sync.WaitGroup
	for i := 0; i < len(all) && (i == 0 || ctx.Err() == nil); i++ {
		done := make(chan struct{})
		group.Go(func() {
			defer close(done)
			if conns[i], errs[i] = dialer.DialContext(ctx, network, net.JoinHostPort(all[i].String(), port)); errs[i] == nil {
				cancel()
			}
		})
		select {
		case <-done:
		case <-time.After(fallbackDelay):
		}
	}
	group.Wait()
	if conn = cmp.Or(conns...); conn == nil {
		return nil, errs[0]
	}
	if i := slices.Index(conns, conn); i > 0 {
		c.prefer(name, all[i])
	}
	for _, other := range conns {
		if other != nil && other != conn {
			_ = other.Close() // nothing was sent
		}
	}
	return conn, nil
}

// prefer makes later connections to name try ip first.
func (c *Cache) prefer(name string, ip netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := c.table[name]
	if i := slices.Index(all, ip); i > 0 {
		c.table = maps.Clone(c.table)
		c.table[name] = slices.Concat(all[i:], all[:i])
	}
}

type contextKey struct{}

// With returns a context that passes c through functions that have no parameter for a dialer.
func With(ctx context.Context, c *Cache) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// From returns the cache of [With], or nil.
func From(ctx context.Context) *Cache {
	c, _ := ctx.Value(contextKey{}).(*Cache)
	return c
}
