package archive

import (
	"context"
	"slices"
	"sync"
	"time"
)

// A file backend repairs one block at a time, and damage tends to cover many. Consecutive repairs therefore share the
// survey of the archive and the latest segments.

const (
	viewLifetime = 30 * time.Second
	// maxKeptSegments allows for a block that spans segments, and for a search in several bases.
	maxKeptSegments = 4
)

// repairView is a surveyed archive. It has one user at a time, and otherwise waits in Archiver.view.
type repairView struct {
	a       *Archive
	sv      *survey
	own     *history // see surveyOwn
	expires time.Time
}

// keepView leaves v to the next repair, until it expires.
func (ar *Archiver) keepView(v *repairView) {
	left := time.Until(v.expires)
	if left <= 0 {
		v.close()
		return
	}
	ar.view.Swap(v).close()
	time.AfterFunc(left, func() {
		if ar.view.CompareAndSwap(v, nil) {
			v.close()
		}
	})
}

// close releases the segments. v may be nil.
func (v *repairView) close() {
	if v != nil && v.a.kept != nil {
		for _, c := range v.a.kept.idle {
			c.records.close()
		}
	}
}

// keptSegments holds the segments that were closed last, with their records.
type keptSegments struct {
	mu   sync.Mutex
	idle []*contents // oldest first
}

// readKept is readSegment for an archive that may keep segments.
func (a *Archive) readKept(ctx context.Context, s segment, records bool) (*contents, error) {
	if c := a.kept.take(s.Key); c != nil {
		return c, nil
	}
	c, err := a.readSegment(ctx, s, records)
	if err == nil && records {
		c.keeper = a.kept
	}
	return c, err
}

// take removes and returns a segment, or returns nil. k may be nil.
func (k *keptSegments) take(key string) (c *contents) {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if i := slices.IndexFunc(k.idle, func(c *contents) bool { return c.key == key }); i >= 0 {
		c = k.idle[i]
		k.idle = slices.Delete(k.idle, i, i+1)
	}
	return c
}

func (k *keptSegments) put(c *contents) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.idle = append(k.idle, c); len(k.idle) > maxKeptSegments {
		k.idle[0].records.close()
		k.idle = slices.Delete(k.idle, 0, 1)
	}
}
