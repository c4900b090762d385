package gateway

import (
	"context"
	"sync"
	"time"
)

// turnInterval is the least time between two attempts to find the leader at one address.
const turnInterval = 2 * searchInterval

// dialTurns lets the storages of a service share the search for the leader. They take turns at each address until one
// of them has connected, and then all connect at once. If each searched by itself, the handshakes for many databases
// would leave no processor time to the takeover that they wait for. The zero value is ready for use.
type dialTurns struct {
	mu        sync.Mutex
	byAddress map[string]*dialTurn // guarded by mu
}

type dialTurn struct {
	// taken is full for turnInterval after an attempt has begun. Its senders proceed in order, so a storage that
	// the leader does not serve cannot keep the others from finding it.
	taken chan struct{}
	found chan struct{} // closed and replaced when an attempt succeeds; guarded by dialTurns.mu
}

// await returns when the caller may dial address, or the error of ctx.
func (d *dialTurns) await(ctx context.Context, address string) error {
	d.mu.Lock()
	turn := d.turnLocked(address)
	found := turn.found
	d.mu.Unlock()
	select {
	case turn.taken <- struct{}{}:
		time.AfterFunc(turnInterval, func() { <-turn.taken })
	case <-found:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// announce ends the waits for address, at which the leader has answered.
func (d *dialTurns) announce(address string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	turn := d.turnLocked(address)
	close(turn.found)
	turn.found = make(chan struct{})
}

func (d *dialTurns) turnLocked(address string) *dialTurn {
	if d.byAddress == nil {
		d.byAddress = make(map[string]*dialTurn)
	}
	if d.byAddress[address] == nil {
		d.byAddress[address] = &dialTurn{taken: make(chan struct{}, 1), found: make(chan struct{})}
	}
	return d.byAddress[address]
}
