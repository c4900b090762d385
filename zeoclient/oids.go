package zeoclient

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// oidsPerCall is the server's limit for one new_oids call.
	oidsPerCall = 100
	// maxOIDs limits the argument of NewOIDs.
	maxOIDs = 1 << 20
	// maxUselessBatches limits the consecutive batches of oids that were handed out before. A
	// restarted server remembers only the oids that were stored.
	maxUselessBatches = 1000
)

// allocator holds the oids that the server has allocated but no caller has received.
type allocator struct {
	slot chan struct{} // a lock, held while requesting oids

	mu     sync.Mutex // guards the fields below
	unused []storage.OID
	last   storage.OID // new oids must be greater
}

// stored records oids that are in use, so that new oids are greater.
func (a *allocator) stored(oids []storage.OID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, oid := range oids {
		a.last = max(a.last, oid)
	}
}

// take appends unused oids to got until it has n.
func (a *allocator) take(got []storage.OID, n int) []storage.OID {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(got) < n && len(a.unused) > 0 {
		oid := a.unused[0]
		a.unused = a.unused[1:]
		if oid > a.last {
			a.last = oid
			got = append(got, oid)
		}
	}
	return got
}

func (a *allocator) put(oids []storage.OID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.unused = append(a.unused, oids...)
}

// NewOIDs implements [storage.Storage]. It requests 100 oids at a time from
// the server and keeps the unused ones for the next call. n must not exceed
// 1<<20.
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	if n < 1 || n > maxOIDs {
		return nil, &storage.InvalidError{Op: "new oids", Reason: "count must be between 1 and 1<<20"}
	}
	leave, c, err := s.enter(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	if s.opts.ReadOnly || c.readOnly {
		return nil, &storage.ReadOnlyError{Storage: s.opts.Name}
	}
	select {
	case s.oids.slot <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	defer func() { <-s.oids.slot }()
	got := s.oids.take(make([]storage.OID, 0, n), n)
	for useless := 0; len(got) < n; {
		before := len(got)
		if err := s.requestOIDs(ctx, c, (n-len(got)+oidsPerCall-1)/oidsPerCall); err != nil {
			return nil, err // skipping the oids taken so far is harmless
		}
		if got = s.oids.take(got, n); len(got) > before {
			useless = 0
		} else if useless++; useless == maxUselessBatches {
			return nil, &ProtocolError{Server: c.server, Reason: "new_oids keeps returning the same oids"}
		}
	}
	return got, nil
}

// requestOIDs requests several batches in one write.
func (s *Storage) requestOIDs(ctx context.Context, c *conn, batches int) error {
	calls := make([]*call, batches)
	replies := make([][]storage.OID, batches)
	for i := range calls {
		calls[i] = c.newCall(zeowire.NewOIDs, func(v zeowire.Value) (err error) {
			replies[i], err = decodeOIDs(v)
			return err
		})
	}
	err := c.send(ctx, func(w *zeowire.Writer) error {
		for _, k := range calls {
			if err := k.encode(w, zeowire.Int(oidsPerCall)); err != nil {
				return err
			}
		}
		return nil
	}, calls...)
	if err != nil {
		return err
	}
	for i, k := range calls {
		if err := c.wait(ctx, k); err != nil {
			for _, left := range calls[i:] {
				c.forget(left)
			}
			return c.mapError(k.name, err)
		}
		s.oids.put(replies[i])
	}
	return nil
}

func decodeOIDs(v zeowire.Value) ([]storage.OID, error) {
	items, ok := v.Items()
	if !ok || len(items) == 0 {
		return nil, violation("expected a list of oids")
	}
	oids := make([]storage.OID, len(items))
	for i, item := range items {
		if oids[i], ok = item.OID(); !ok {
			return nil, violation("expected an oid")
		}
	}
	return oids, nil
}
