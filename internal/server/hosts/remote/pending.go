package remote

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// maxHandshakes bounds the connections that have not sent their request yet.
	maxHandshakes = 64
	// stalledAfter is the age at which such a connection counts as stalled. Even an overloaded host has given up by then.
	stalledAfter = defaultSilence + time.Second
)

// pendingHandshakes limits the connections that have been accepted, and have not sent their request.
//
// A change of the leader opens several connections for each database at once. They complete quickly, so the
// excess waits in the listener's backlog. Behind stalled connections, that backlog would take minutes to drain.
type pendingHandshakes struct {
	limit int
	freed chan struct{} // signals that a handshake has ended

	mu    sync.Mutex
	began []*time.Time // oldest first; guarded by mu
}

func newPendingHandshakes(limit int) *pendingHandshakes {
	return &pendingHandshakes{limit: limit, freed: make(chan struct{}, 1)}
}

// begin waits until there is a free handshake slot, and returns the function that ends it. It returns nil if there is no
// free slot and most of the handshakes have stalled, or if ctx is done.
func (p *pendingHandshakes) begin(ctx context.Context) (end func()) {
	for {
		end, wait := p.tryBegin()
		if end != nil || wait <= 0 {
			return end
		}
		select {
		case <-p.freed:
		case <-time.After(wait):
		case <-ctx.Done():
			return nil
		}
	}
}

// tryBegin begins a handshake, or else returns the time until most of the pending ones have stalled.
func (p *pendingHandshakes) tryBegin() (end func(), wait time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.began) == p.limit {
		return nil, stalledAfter - time.Since(*p.began[p.limit/2])
	}
	own := new(time.Now())
	p.began = append(p.began, own)
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.began = slices.DeleteFunc(p.began, func(other *time.Time) bool { return other == own })
		signal(p.freed)
	}, 0
}
