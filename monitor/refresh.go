package monitor

import (
	"context"
	"slices"
	"time"
)

// quickCount is the longest that a count of the blobs may have taken for [Monitor.Refresh] to repeat it.
const quickCount = 50 * time.Millisecond

// Refresh queries the size and free space of all backends now, and returns when they have answered or ctx
// ends, so that [Monitor.Room] does not report a filled backend as empty. It does not wait for a query that
// was already in progress, since that one may hang with its disk. Blobs are counted again only where that is
// quick. A nil Monitor does nothing.
func (m *Monitor) Refresh(ctx context.Context) {
	if m == nil {
		return
	}
	var pending []*bool // the flags of the queries that look is about to start
	m.mu.Lock()
	for _, r := range m.rooms {
		if r.asking {
			continue
		}
		pending = append(pending, &r.asking)
		if r.countsQuickly && !r.counting {
			r.countAt = time.Time{}
			pending = append(pending, &r.counting)
		}
	}
	m.mu.Unlock()
	m.look()

	defer context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.queryEnded.Broadcast()
	})()
	m.mu.Lock()
	defer m.mu.Unlock()
	for ctx.Err() == nil && slices.ContainsFunc(pending, func(running *bool) bool { return *running }) {
		m.queryEnded.Wait()
	}
}
