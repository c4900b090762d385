package remote

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// spareTimeout is how long a host waits for the leader's next spare connection.
	spareTimeout = 2 * time.Second
	// maxSources bounds the sources of one repair.
	maxSources = 256
	// maxPending bounds the faults that wait for a leader. Those that it must act on get as many places again.
	maxPending = 1024
	// maxReported bounds the faults in one message.
	maxReported = 128
)

var errNoPeers = errors.New("no leader provides the other copies")

// leaderPeers is the heal.Peers of an exported backend. It outlasts the leaders, and passes each call on to the
// latest one. See peers.go.
type leaderPeers struct {
	ctx        context.Context // the Exporter's
	wanted     chan struct{}   // signals that a call waits for a spare connection
	deliveries sync.WaitGroup  // added to with mu held
	flushing   chan struct{}   // a semaphore for flush

	mu      sync.Mutex // guards the fields below
	term    uint64
	local   heal.Peers      // of a leader on this host
	ended   <-chan struct{} // closed when the session of that leader has ended; nil before it begins
	spare   net.Conn        // of a leader on another host
	absent  bool            // no spare is expected, so nothing waits for one
	changed chan struct{}   // closed and replaced when a leader or a spare arrives

	pending    []heal.Fault
	delivering bool
}

func newLeaderPeers(ctx context.Context) *leaderPeers {
	return &leaderPeers{ctx: ctx, wanted: make(chan struct{}, 1), flushing: make(chan struct{}, 1), changed: make(chan struct{})}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// follow records that the leader of term has requested the backend. If it runs on this host, local is its peers, or nil.
func (p *leaderPeers) follow(term uint64, here bool, local heal.Peers, ended <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if term != p.term {
		p.setSpareLocked(nil)
	}
	p.term = term
	p.local = local
	p.ended = ended
	p.absent = here
	p.wakeLocked()
}

func (p *leaderPeers) wakeLocked() {
	close(p.changed)
	p.changed = make(chan struct{})
	p.deliverLocked()
}

func (p *leaderPeers) setSpareLocked(nc net.Conn) {
	if p.spare != nil {
		_ = p.spare.Close()
	}
	p.spare = nc
}

func (p *leaderPeers) localLocked() heal.Peers {
	if isClosed(p.ended) {
		return nil
	}
	return p.local
}

// spareConn is a connection whose Close ends the goroutine that has accepted it, which then closes it.
type spareConn struct {
	net.Conn
	release context.CancelFunc
}

func (c spareConn) Close() error {
	c.release()
	return nil
}

// acceptSpare answers the request for a spare connection. It returns a *handoff even for a refusal, which
// is not worth a log message: a leader keeps dialing a host that has restarted.
func (s *Server) acceptSpare(nc net.Conn, req request) error {
	if e := s.cfg.Exporter(req.backend); e != nil {
		e.mu.Lock()
		term, leader, closed := e.term, e.leader, e.closed
		e.mu.Unlock()
		switch {
		case term > req.term:
			return handOff(nc, fmt.Sprintf("no %d", term), nil)
		case term == req.term && leader == req.host && !closed:
			return handOff(nc, "ok", func(nc net.Conn) {
				ctx, release := context.WithCancel(s.ctx)
				defer release()
				defer context.AfterFunc(e.ctx, release)()
				if e.peers.putSpare(term, spareConn{nc, release}) {
					<-ctx.Done()
				}
			})
		}
	}
	return handOff(nc, "failed this leader has not requested the backend", nil)
}

// putSpare replaces the spare connection, and reports whether term is still the latest.
func (p *leaderPeers) putSpare(term uint64, nc net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if term != p.term {
		return false
	}
	p.setSpareLocked(nc)
	p.absent = false
	p.wakeLocked()
	return true
}

// takeSpare waits for a connection to the leader. After one timeout it fails at once until a leader is
// heard from, so that not every read waits for a leader that is lost.
func (p *leaderPeers) takeSpare(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, ioTimeout) // other calls may take the spares that arrive
	defer cancel()
	for ctx.Err() == nil {
		p.mu.Lock()
		nc, absent, changed := p.spare, p.absent, p.changed
		p.spare = nil
		p.mu.Unlock()
		if nc != nil {
			return nc, nil
		} else if absent {
			return nil, errNoPeers
		}
		signal(p.wanted)
		timer := pausetimer.NewTimer(spareTimeout)
		select {
		case <-changed:
		case <-ctx.Done():
		case <-timer.C:
			p.mu.Lock()
			p.absent = p.absent || changed == p.changed
			p.mu.Unlock()
		}
		timer.Stop()
	}
	return nil, ctx.Err()
}

// connect returns a client for calls to a leader on another host. It has only streams. The caller must call endCalls.
func (p *leaderPeers) connect() *client {
	c := newClient(DialOptions{Silence: defaultSilence})
	c.reverse = p.takeSpare
	c.offer.Store(&offer{capabilities: []string{capSums}})
	return c
}

// callLeader makes a call that has no bytes, and returns its result.
func callLeader(ctx context.Context, c *client, op string, args any) (message, error) {
	s, err := c.requireStream(ctx, op, args, 0)
	if err != nil {
		return message{}, err
	}
	defer s.close()
	if err := s.fill(); err != io.EOF { // never nil, because the leader has no credit
		return message{}, err
	}
	return s.result, nil
}

// leaderSource is the source that client.source selects.
type leaderSource struct {
	heal.Source
	name string
}

func (s leaderSource) Name() string { return s.name }

func (id sourceID) source(c *client) heal.Source {
	source := leaderSource{c, id.Name}
	if id.Outsider || heal.IsArchive(source) {
		return heal.Outsider{Source: source}
	}
	return source
}

// Sources implements heal.Peers. Without a leader, the other copies count as unreachable.
func (p *leaderPeers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	p.mu.Lock()
	local := p.localLocked()
	p.mu.Unlock()
	if local != nil {
		return local.Sources(ctx)
	}
	return func(yield func(heal.Source, error) bool) {
		c := p.connect()
		defer c.endCalls()
		for tried := []string{}; len(tried) < maxSources; tried = append(tried, c.source) {
			var next sourceID
			result, err := callLeader(ctx, c, opNextSource, tried)
			if err == nil {
				err = result.decode(&next)
			}
			if err != nil {
				yield(nil, err)
				return
			}
			c.source = next.Key
			if next.Key == "" || !yield(next.source(c), nil) {
				return
			}
		}
		yield(nil, &storage.InvalidError{Op: opNextSource, Reason: "the leader lists too many sources"})
	}
}

// Report implements heal.Peers.
func (p *leaderPeers) Report(f heal.Fault) {
	limit := maxPending
	if f.Outcome == heal.Lost || f.Outcome == heal.Unrepairable {
		limit *= 2
	}
	p.mu.Lock()
	local := p.localLocked()
	// Each read repeats the faults that were not repaired.
	if local == nil && len(p.pending) < limit && (f.Outcome == heal.Repaired || !slices.Contains(p.pending, f)) {
		p.pending = append(p.pending, f)
		p.deliverLocked()
	}
	p.mu.Unlock()
	if local != nil {
		local.Report(f)
	}
}

// deliverLocked passes the pending faults on in the background, for as long as a leader may take them.
func (p *leaderPeers) deliverLocked() {
	if p.delivering || len(p.pending) == 0 || p.absent && p.localLocked() == nil || p.ctx.Err() != nil {
		return
	}
	p.delivering = true
	p.deliveries.Go(func() {
		if !p.flush(p.ctx) {
			_ = backoff.Sleep(p.ctx, acceptRetryDelay)
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		p.delivering = false
		p.deliverLocked()
	})
}

// wait waits for the last delivery. p.ctx must be done.
func (p *leaderPeers) wait() {
	p.mu.Lock()
	delivering := p.delivering
	p.mu.Unlock()
	if delivering {
		p.deliveries.Wait()
	}
}

// flush passes on the faults that are pending now, and reports whether the leader has them. A fault whose
// confirmation is lost is reported twice.
func (p *leaderPeers) flush(ctx context.Context) bool {
	select {
	case p.flushing <- struct{}{}:
		defer func() { <-p.flushing }()
	case <-ctx.Done():
		return false
	}
	p.mu.Lock()
	local, faults := p.localLocked(), p.pending
	p.mu.Unlock()
	for batch := range slices.Chunk(faults, maxReported) {
		if local != nil {
			for _, f := range batch {
				local.Report(f)
			}
		} else {
			c := p.connect()
			_, err := callLeader(ctx, c, opReport, batch)
			c.endCalls()
			if err != nil {
				return false
			}
		}
		p.mu.Lock()
		p.pending = p.pending[len(batch):]
		p.mu.Unlock()
	}
	return true
}
