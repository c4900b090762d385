package etcd

// Only the latest term can change the keys of the mirrors (rule H2), so it knows their values once it has read
// them. Every request that this saves a takeover is one or two round trips to the farthest member of the quorum.

import (
	"context"
	"strings"
	"sync"
	"time"
)

// keyCache holds what a term knows about its keys.
type keyCache struct {
	mu      sync.Mutex // guards the fields below
	values  map[string]keyValue
	unknown map[string]bool          // the keys whose last write has no known outcome
	locks   map[string]chan struct{} // one slot each, held by term.update
	prefix  string                   // if not empty, keys that have it and no entry do not exist
	loaded  time.Time                // when they were requested
}

func newKeyCache() *keyCache {
	return &keyCache{values: make(map[string]keyValue), unknown: make(map[string]bool), locks: make(map[string]chan struct{})}
}

func (c *keyCache) get(key string) (p keyValue, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, known = c.values[key]
	return p, (known || c.prefix != "" && strings.HasPrefix(key, c.prefix)) && !c.unknown[key]
}

// forget must precede each write.
func (c *keyCache) forget(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unknown[key] = true
}

func (c *keyCache) set(key string, p keyValue) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.values[key], c.unknown[key] = p, false
}

func (c *keyCache) lock(key string) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.locks[key] == nil {
		c.locks[key] = make(chan struct{}, 1)
	}
	return c.locks[key]
}

func (c *keyCache) age() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.loaded)
}

// Prefetch reads the keys of all mirrors in one request. If that fails, each is read when it is needed.
func (t *term) Prefetch(ctx context.Context) {
	prefix, began := t.election.prefix+"mirrors/", time.Now()
	o, err := t.do(ctx, txn{Success: []op{{Range: below(prefix)}}})
	if err != nil || len(o.Responses) != 1 {
		return
	}
	c := t.cache
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prefix, c.loaded = prefix, began
	for _, p := range o.Responses[0].Range.Kvs {
		if _, written := c.unknown[string(p.Key)]; !written {
			c.values[string(p.Key)] = p
		}
	}
}

// read returns a key. It uses the cache only just after Prefetch, because a read also shows that the term has ended.
func (t *term) read(ctx context.Context, key string) (keyValue, error) {
	if p, known := t.cache.get(key); known && t.cache.age() < t.election.client.opts.Lease/2 && ctx.Err() == nil {
		return p, t.check(t.number)
	}
	o, err := t.do(ctx, txn{Success: []op{get(key)}})
	if err != nil {
		return keyValue{}, err
	}
	return o.get(0), nil
}
