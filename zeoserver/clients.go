package zeoserver

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// ClientState is the position of a client in the commit path.
type ClientState string

// The states of a client. A client with several transactions has the state of the one that ranks
// first in [Server.Clients].
const (
	// ClientVoted means that the vote was answered and the client has not requested the finish.
	// The client holds the commit lock, or shares it with other clients that have voted.
	ClientVoted ClientState = "voted"
	// ClientResolving means that the client holds the commit lock while it resolves conflicts.
	ClientResolving ClientState = "resolving"
	// ClientFinishing means that the storage is making the client's transaction durable.
	ClientFinishing ClientState = "finishing"
	// ClientVoting means that the client holds the commit lock while the storage checks its vote.
	ClientVoting ClientState = "voting"
	// ClientWaiting means that the client's vote waits for the commit lock.
	ClientWaiting ClientState = "waiting"
	// ClientIdle means that the client has not voted. It may be loading or sending objects.
	ClientIdle ClientState = "idle"
)

// Client describes a registered connection. Label is printable; User and Description are the
// client's bytes, truncated.
type Client struct {
	// ID identifies the connection. It is random, so that neither a later connection nor another
	// server gives it to a different client.
	ID          string
	Storage     string
	Host        string // the standby or proxy that the client is connected to; empty for this server
	Address     string
	Certificate string // the common name in its TLS certificate, or in that of its caching proxy
	Label       string
	Protocol    string // as in the handshake, such as Z5 or M5
	ReadOnly    bool
	Connected   time.Time

	Loads, Commits, Conflicts int64 // since Connected; Conflicts counts those that failed a vote
	// LoadRate and CommitRate are per second, over about the last minute.
	LoadRate, CommitRate float64

	State ClientState
	// Since is when the client acquired the commit lock, or began to wait for it. It is zero if
	// the client is idle, and so are the fields below.
	Since             time.Time
	User, Description string // of the transaction
	// Blocking is the number of votes that wait for the commit lock while this client holds it.
	Blocking int
}

// HoldsLock reports whether the client holds the commit lock, alone or shared.
func (c Client) HoldsLock() bool { return c.State != ClientIdle && c.State != ClientWaiting }

// ErrNoSuchClient is returned by [Server.Disconnect] for an ID that is not connected.
var ErrNoSuchClient = errors.New("no such client")

var errDisconnected = errors.New("disconnected by an operator")

// Clients returns the registered clients of all storages. Those that hold a commit lock come
// first and those that wait for one next, the earliest first. Idle clients follow, ordered by their
// commit rates and then by their load rates. The leader of a cluster includes the clients of its
// standbys, for which it waits up to a second.
func (s *Server) Clients() []Client {
	now := s.cfg.Clock()
	var clients []Client
	reports := s.askGateways("")
	for _, r := range reports {
		clients = append(clients, r.clients...)
	}
	for _, c := range s.connections() {
		if client, ok := c.snapshot(now); ok && (c.peer == nil || c.listedAsPeer(&client, reports)) {
			clients = append(clients, client)
		}
	}
	waiting := make(map[string]int)
	for _, client := range clients {
		if client.State == ClientWaiting {
			waiting[client.Storage]++
		}
	}
	for i := range clients {
		if clients[i].HoldsLock() {
			clients[i].Blocking = waiting[clients[i].Storage]
		}
	}
	slices.SortFunc(clients, compareClients)
	return clients
}

func compareClients(a, b Client) int {
	rank := func(c Client) int {
		switch {
		case c.Blocking > 0:
			return 0
		case c.HoldsLock():
			return 1
		case c.State == ClientWaiting:
			return 2
		}
		return 3
	}
	return cmp.Or(cmp.Compare(rank(a), rank(b)), a.Since.Compare(b.Since), cmp.Compare(b.CommitRate, a.CommitRate),
		cmp.Compare(b.LoadRate, a.LoadRate), a.Connected.Compare(b.Connected), cmp.Compare(a.ID, b.ID))
}

// Disconnect closes the connection of a client, which aborts its transaction and releases its
// commit lock. It returns the client as it was before. ZEO clients reconnect by themselves.
//
// A commit that is finishing cannot be interrupted, so its client is disconnected after the reply
// and knows the outcome. Disconnect waits until the connection has ended. If ctx is done first, it
// returns the client and the context's error, and the disconnect still takes place.
func (s *Server) Disconnect(ctx context.Context, id string) (Client, error) {
	for _, c := range s.connections() {
		if c.activity.id != id {
			continue
		}
		client, ok := c.snapshot(s.cfg.Clock())
		if !ok {
			break
		}
		c.activity.disconnect.Store(true)
		c.disconnectUnlessFinishing()
		select {
		case <-c.activity.ended:
			return client, nil
		case <-ctx.Done():
			return client, ctx.Err()
		}
	}
	if id != "" && len(id) <= maxLabel {
		for _, r := range s.askGateways(printable(id)) {
			if len(r.clients) > 0 {
				return r.clients[0], nil
			}
		}
	}
	return Client{}, fmt.Errorf("disconnect %q: %w", id, ErrNoSuchClient)
}

func (s *Server) connections() []*conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.conns))
}

// disconnectUnlessFinishing carries out a requested disconnect, unless the client is still to get
// the outcome of a transaction. In that case noteSettled calls it again.
func (c *conn) disconnectUnlessFinishing() {
	for _, t := range c.activity.transactions() {
		if state := t.currentState(); state == finishing || state == ended {
			return
		}
	}
	c.closeAfterFlush(errDisconnected)
	c.dropVote()
	time.AfterFunc(flushTimeout, c.closeSocket) // a hung client does not read
}

const (
	rateInterval = 10 * time.Second // between two samples of a connection's counters
	rateSamples  = 6
	maxTxnText   = 300 // bytes that are kept of a transaction's user or description
)

// activity is what a connection records for [Server.Clients]. A load only increments a counter; a
// timer samples the counters for the rates.
type activity struct {
	id        string
	connected time.Time
	ended     chan struct{} // closed when the connection has released everything

	loads, commits, conflicts atomic.Int64
	registered                atomic.Bool // set after the conn's immutable fields
	disconnect                atomic.Bool // an operator has requested it

	mu      sync.Mutex // guards the fields below; taken after txn.mu
	txns    []*txn     // from the first vote until the final reply
	samples []counterSample
	sampler *time.Timer // nil unless the connection is registered and open
}

type counterSample struct {
	at             time.Time
	loads, commits int64
}

// txnTrace is what a transaction records for [Server.Clients], [Server.Conflicts] and the log.
type txnTrace struct {
	voted     time.Time // the first vote; immutable afterwards
	conflicts conflictTrace
	times     commitTimes
	blobs     int
	bytes     int64 // that the client has sent before its first vote
}

func (a *activity) init(now time.Time) {
	a.id, a.connected, a.ended = strings.ToLower(rand.Text()[:10]), now, make(chan struct{})
}

// register makes the connection appear in [Server.Clients].
func (a *activity) register(clock func() time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.samples = []counterSample{{at: a.connected}}
	a.sampler = time.AfterFunc(rateInterval, func() { a.sample(clock()) })
	a.registered.Store(true)
}

func (a *activity) sample(now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.sampler == nil {
		return
	}
	if len(a.samples) == rateSamples {
		a.samples = slices.Delete(a.samples, 0, 1)
	}
	a.samples = append(a.samples, counterSample{now, a.loads.Load(), a.commits.Load()})
	a.sampler.Reset(rateInterval)
}

func (a *activity) end() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.registered.Store(false)
	if a.sampler != nil {
		a.sampler.Stop()
		a.sampler = nil
	}
	close(a.ended)
}

func (a *activity) transactions() []*txn {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.txns)
}

// noteVote records the first vote of t.
func (t *txn) noteVote() {
	t.trace.voted = t.c.srv.cfg.Clock()
	a := &t.c.activity
	a.mu.Lock()
	defer a.mu.Unlock()
	a.txns = append(a.txns, t)
}

// noteSettled records that the final reply of t has been queued.
func (t *txn) noteSettled() {
	a := &t.c.activity
	a.mu.Lock()
	a.txns = slices.DeleteFunc(a.txns, func(other *txn) bool { return other == t })
	a.mu.Unlock()
	if a.disconnect.Load() {
		t.c.disconnectUnlessFinishing()
	}
}

// snapshot returns the state of the connection. ok is false unless it is registered.
func (c *conn) snapshot(now time.Time) (client Client, ok bool) {
	a := &c.activity
	if !a.registered.Load() {
		return Client{}, false
	}
	a.mu.Lock()
	oldest := a.samples[0]
	a.mu.Unlock()
	label, _ := c.label.Load().(string)
	client = Client{
		ID: a.id, Storage: c.store.name, Address: c.nc.RemoteAddr().String(), Certificate: c.credentials.certificate,
		Label: label, Protocol: c.protocolName(),
		ReadOnly: c.readOnly, Connected: a.connected, Loads: a.loads.Load(), Commits: a.commits.Load(),
		Conflicts: a.conflicts.Load(), State: ClientIdle,
	}
	seconds := max(now.Sub(oldest.at), time.Second).Seconds()
	client.LoadRate, client.CommitRate = float64(client.Loads-oldest.loads)/seconds, float64(client.Commits-oldest.commits)/seconds
	for _, t := range a.transactions() {
		other := client
		other.State, other.Since = t.lockState()
		other.User, other.Description = truncated(t.meta.User), truncated(t.meta.Description)
		if other.State != ClientIdle && compareClients(other, client) < 0 {
			client = other
		}
	}
	return client, true
}

func (c *conn) protocolName() string {
	switch {
	case c.legacy != "":
		return "Z" + c.legacy
	case c.encoding == zeowire.Msgpack:
		return "M5"
	}
	return "Z5"
}

// lockState returns the state of a transaction that has voted, and since when it has held or
// awaited the commit lock.
func (t *txn) lockState() (ClientState, time.Time) {
	if t.route.forwarded.Load() {
		return t.forwardedState()
	}
	state, since := t.currentState(), t.c.store.commits.grantedAt(t.entry)
	switch {
	case state == ended:
		return ClientIdle, time.Time{}
	case since.IsZero(), t.entry.preparing.Load(): // a prepare can wait behind maintenance that another client blocks
		return ClientWaiting, t.trace.voted
	case state == voting:
		return ClientVoting, since
	case state == resolving:
		return ClientResolving, since
	case state == finishing:
		return ClientFinishing, since
	}
	return ClientVoted, since
}

// truncated returns a copy of at most maxTxnText bytes of text.
func truncated(text []byte) string {
	if len(text) <= maxTxnText {
		return string(text)
	}
	return strings.ToValidUTF8(string(text[:maxTxnText]), "") + "…"
}
