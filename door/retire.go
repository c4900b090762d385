package door

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// A client that loses its connection after a vote may already have committed in another database, so
// the proxy lets such a transaction end. These are the limits.
const (
	// stopGrace applies when the proxy stops.
	stopGrace = 10 * time.Second
	// silenceGrace applies to a silent server, and includes responseTimeout.
	silenceGrace = 15 * time.Second
	// shutdownGrace applies once another server has replaced one that refuses connections. A server that
	// shuts down closes its connections earlier, unless it hangs.
	shutdownGrace = time.Minute
)

// clientSet holds the clients that are relayed to one server.
type clientSet struct {
	server string

	mu       sync.Mutex
	tunnels  map[*tunnel]struct{}
	replaced bool // new clients go to another server
}

// add adds t unless lost is done. It is therefore seen by every call of each that follows the loss.
func (s *clientSet) add(lost context.Context, t *tunnel) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if lost.Err() != nil {
		return false
	}
	s.tunnels[t] = struct{}{}
	return true
}

func (s *clientSet) remove(t *tunnel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.tunnels, t)
}

func (s *clientSet) each(f func(*tunnel)) {
	s.mu.Lock()
	tunnels := slices.Collect(maps.Keys(s.tunnels))
	s.mu.Unlock()
	for _, t := range tunnels {
		f(t)
	}
}

func (s *clientSet) state() (clients int, replaced bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.tunnels), s.replaced
}

// replace disconnects each client once its commit has ended.
func (s *clientSet) replace() {
	s.mu.Lock()
	s.replaced = true
	s.mu.Unlock()
	s.each(func(t *tunnel) { t.retire(stakeVoting) })
}

// dropUnvoted disconnects the clients of a silent server, except those that are known to have voted.
func (s *clientSet) dropUnvoted() {
	s.each(func(t *tunnel) { t.closeBelow(stakeVoted) })
}

// watchRemaining monitors a server that gets no new clients, until it has no clients or ctx is done. They
// may stay for as long as it responds. silent is how long it has not responded so far.
func (d *proxy) watchRemaining(ctx context.Context, s *clientSet, silent time.Duration) {
	// Count probes rather than time, so that a machine that was suspended does not blame the server.
	for refused := time.Duration(0); silent < silenceGrace && refused < shutdownGrace; {
		clients, replaced := s.state()
		if clients == 0 {
			return
		}
		next := time.Now().Add(responseTimeout)
		l, err := d.connect(ctx, s.server, next)
		delay := pingInterval
		switch {
		case ctx.Err() != nil:
		case err == nil:
			l.close()
			silent, refused = 0, 0
		case !closedByPeer(err):
			s.dropUnvoted()
			silent += responseTimeout
			delay = time.Until(next)
		case replaced:
			refused += pingInterval
		}
		if backoff.Sleep(ctx, delay) != nil {
			return
		}
	}
	if clients, _ := s.state(); clients > 0 {
		d.Logger.Warn("server has not returned; disconnecting clients that may have voted", "server", s.server, "clients", clients)
		s.each((*tunnel).close)
	}
}

// stopTunnel ends a tunnel of a stopping proxy. It returns when closed is done or stopGrace has passed.
func (d *proxy) stopTunnel(closed context.Context, t *tunnel) {
	// A vote that succeeded in the second half would have little time for its finish.
	for _, keep := range []stake{stakeVoting, stakeUnknown} {
		t.retire(keep)
		if backoff.Sleep(closed, stopGrace/2) != nil {
			return
		}
	}
	d.Logger.Warn("grace period has ended; disconnecting a client that may have voted", "client", t.client.RemoteAddr())
	t.close()
}
