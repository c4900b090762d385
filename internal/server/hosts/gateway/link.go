package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

const (
	// pollInterval is how often a gateway asks for the leader's state. Changes that matter for a
	// transaction are sent with it; the poll finds a backend that was dropped in between.
	pollInterval = 500 * time.Millisecond
	// callTimeout is practically unlimited: a vote may wait for the commit lock, and the heartbeats
	// detect a lost leader.
	callTimeout = 30 * 24 * time.Hour
	// sideSilence multiplies Config.Silence for the connections other than the feed, on which a large
	// upload may keep the leader from answering.
	sideSilence = 10
	// maxJoining limits the connections that are being opened for votes, and separately those for slow calls. After a
	// failover every waiting vote needs one, and must not wait until every storage has its connection for slow calls.
	maxJoining = 4
)

// link is the set of connections between one storage and one leader. It is never repaired: a new
// link replaces it, and begins by fencing this one.
type link struct {
	s       *servedStorage
	address string
	name    string // of the leader's storage
	ctx     context.Context
	fail    context.CancelCauseFunc
	feed    *connection
	id      string // set by follow

	bulk      *connection   // set before bulkReady is closed
	bulkReady chan struct{} // closed once the link has all that it needs

	// These fields are guarded by servedStorage.mu.
	following bool
	state     gatewayproto.State
	replicas  []*replica // by the index in Config.Replicas; nil unless confirmed

	mu     sync.Mutex // guards the fields below
	all    []*connection
	bySlot [gatewayproto.Slots]*connection
}

// connection is a ZEO client that never reconnects. It implements [gatewayproto.Tap].
type connection struct {
	*zeoclient.Storage
	conn gatewayproto.Conn
	link *link // nil unless this is the feed
}

// openLink connects to address, which succeeds only if the leader is there.
func openLink(ctx context.Context, s *servedStorage, address string) (l *link, err error) {
	l = &link{s: s, address: address, name: s.name, bulkReady: make(chan struct{}), replicas: make([]*replica, len(s.replicas))}
	l.ctx, l.fail = context.WithCancelCause(s.ctx)
	if l.feed, err = l.connect(ctx, l); err != nil {
		l.fail(err)
		return nil, err
	}
	if check := s.service.g.cfg.CheckReadOnly; check != nil && l.feed.ReadOnly() {
		if err := check(ctx, address); err != nil {
			l.close(err)
			return nil, err
		}
	}
	return l, nil
}

// connect opens a connection that close will close. feed is l for the feed, and otherwise nil.
func (l *link) connect(ctx context.Context, feed *link) (*connection, error) {
	cfg := &l.s.service.g.cfg
	opts := cfg.Client
	opts.Addresses, opts.Storage, opts.Logger = []string{l.address}, gatewayproto.Prefix+l.s.name, nil
	opts.ReadOnly, opts.ReadOnlyFallback = false, true // the server in front enforces its own setting
	opts.DialTimeout, opts.CallTimeout, opts.SilenceTimeout = cfg.Silence, callTimeout, cfg.Silence
	if feed == nil {
		opts.CacheBytes, opts.ReadAhead, opts.SilenceTimeout = 0, false, sideSilence*cfg.Silence
	} else if g := l.s.service.g; g.adopted != nil {
		opts.CacheBytes = max(opts.CacheBytes/int64(len(g.wanted.Load().storages)), 1)
	}
	opts.TempDir = cmp.Or(l.s.tempDir, opts.TempDir)
	dial := opts.Dial
	if dial == nil {
		dial = (&net.Dialer{}).DialContext
	}
	var opened atomic.Bool
	opts.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		if opened.Load() {
			return nil, gatewayproto.ErrInterrupted
		}
		return dial(ctx, network, address)
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.Silence)
	defer cancel()
	c := &connection{link: feed}
	var err error
	c.Storage, err = zeoclient.Open(gatewayproto.WithTap(ctx, c), opts)
	opened.Store(true)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	if err = context.Cause(l.ctx); err == nil {
		l.all = append(l.all, c)
	}
	l.mu.Unlock()
	if err != nil {
		c.close(err)
		return nil, err
	}
	return c, nil
}

// join opens a further connection to the leader of the feed, as soon as the semaphore joining has a free slot.
func (l *link) join(ctx context.Context, joining chan struct{}) (*connection, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	select {
	case joining <- struct{}{}:
		defer func() { <-joining }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	c, err := l.connect(ctx, nil)
	if err != nil {
		return nil, err
	}
	if err := c.conn.Call(ctx, gatewayproto.MethodJoin, nil, zeowire.Text(l.id)); err != nil {
		l.discard(c, err)
		return nil, err
	}
	return c, nil
}

// discard closes one connection of the link.
func (l *link) discard(c *connection, reason error) {
	l.mu.Lock()
	l.all = slices.DeleteFunc(l.all, func(other *connection) bool { return other == c })
	l.mu.Unlock()
	c.close(reason)
}

func (c *connection) close(reason error) {
	c.conn.Fail(reason) // a graceful close would wait for a leader that may hang
	_ = c.Close()       // never fails
}

// close closes all connections. Afterwards the feed relays nothing.
func (l *link) close(reason error) {
	l.fail(reason)
	l.mu.Lock()
	all := l.all
	l.all = nil
	l.mu.Unlock()
	for _, c := range all {
		c.conn.Fail(reason)
	}
	for _, c := range all {
		c.close(reason)
	}
}

// follow makes the link the storage's source. After an error the link is closed.
func (l *link) follow(ctx context.Context) error {
	s := l.s
	s.mu.Lock()
	request := gatewayproto.Follow{
		Session: s.leader.Session,
		Term:    s.leader.Term,
		After:   storage.MaxTID,
		Votes:   s.claimsLocked(),
		Claims:  true,
	}
	if v := s.view.Load(); v.storage != nil {
		request.After = v.last
	}
	s.mu.Unlock()
	for _, r := range s.replicas {
		request.Replicas = append(request.Replicas, r.Name)
	}
	ctx, cancel := context.WithTimeout(ctx, s.service.g.cfg.Timeout)
	defer cancel()
	err := l.feed.conn.Call(ctx, gatewayproto.MethodFollow, func(v zeowire.Value) error { return l.followed(request, v) }, gatewayproto.Encode(request))
	if err == nil {
		return nil
	}
	l.close(err)
	return context.Cause(l.ctx)
}

// followed processes the reply to a follow request, before any later message of the feed.
func (l *link) followed(request gatewayproto.Follow, reply zeowire.Value) error {
	items, _ := reply.Items()
	if len(items) != 2 {
		return errors.New("decode gateway message: expected a pair")
	}
	var leader gatewayproto.Followed
	missed, err := gatewayproto.DecodeLog(items[1])
	if err = errors.Join(err, gatewayproto.Decode(items[0], &leader)); err != nil {
		return err
	}
	s := l.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if reason := s.cannotContinueLocked(leader); reason != "" || !leader.Continuous {
		return l.broken(request.After, reason)
	}
	l.id, l.following = leader.Link, true
	s.leaderReads.Add(1)
	s.resumeLocked(&source{storage: l.feed.Storage, starter: l.feed.Storage, link: l}, leader, l.state, missed)
	return nil
}

// broken ends the link and disconnects the clients, for reason or, if that is empty, because the invalidations
// after last are incomplete.
func (l *link) broken(last storage.TID, reason string) error {
	err := &gapError{l.s.name, last, reason}
	l.fail(err)
	return err
}

// run keeps the link until it fails or ctx is done, closes it, and returns the reason.
func (l *link) run(ctx context.Context) error {
	var group sync.WaitGroup
	group.Go(l.poll)
	group.Go(func() {
		bulk, err := l.join(l.ctx, l.s.service.joiningBulk)
		if err == nil {
			l.bulk = bulk
			close(l.bulkReady)
			<-bulk.conn.Done()
			err = bulk.conn.Err()
		}
		l.failAfterFeed(err)
	})
	select {
	case <-l.feed.conn.Done():
		l.fail(l.feed.conn.Err())
	case <-ctx.Done():
		l.awaitFeed()
		l.fail(ctx.Err())
	case <-l.ctx.Done():
	}
	l.close(context.Cause(l.ctx))
	group.Wait()
	return context.Cause(l.ctx)
}

const (
	// feedGrace is how long the feed may outlive another connection of its link.
	feedGrace = 100 * time.Millisecond
	// outcomeGrace replaces it while finishes await their outcomes.
	outcomeGrace = time.Second
)

// failAfterFeed fails the link because another connection than the feed has failed. A leader that
// has died or stepped down closes all of them in any order, and the end of the feed may still hold
// the tids of finishing transactions.
func (l *link) failAfterFeed(reason error) {
	l.awaitFeed()
	l.fail(reason)
}

func (l *link) awaitFeed() {
	grace := feedGrace
	l.s.mu.Lock()
	if len(l.s.finishes) > 0 {
		grace = outcomeGrace
	}
	l.s.mu.Unlock()
	timer := pausetimer.NewTimer(grace)
	defer timer.Stop()
	select {
	case <-l.feed.conn.Done():
	case <-l.ctx.Done():
	case <-timer.C:
	}
}

// checkConnections fails the link if one of its permanent connections is closed.
func (l *link) checkConnections() {
	if err := l.feed.conn.Err(); err != nil {
		l.fail(err)
	}
	select {
	case <-l.bulkReady:
		if err := l.bulk.conn.Err(); err != nil {
			l.fail(err)
		}
	default:
	}
}

func (l *link) awaitBulk(ctx context.Context) (storage.Storage, error) {
	select {
	case <-l.bulkReady:
		return l.bulk.Storage, nil
	case <-l.ctx.Done():
		return nil, context.Cause(l.ctx)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// sync makes a round trip on the feed, and returns the leader's last tid.
func (l *link) sync(ctx context.Context, full bool) (storage.TID, error) {
	reads := l.s.leaderReads.Load()
	err := l.feed.conn.Call(ctx, gatewayproto.MethodSync, nil, zeowire.Bool(full))
	switch {
	case err != nil && ctx.Err() == nil:
		l.fail(err)
	case err == nil && full:
		l.s.horizonAfter.Store(reads)
	}
	return l.s.view.Load().last, err
}

// poll keeps the state and the local backends up to date until the link fails.
func (l *link) poll() {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for l.confirmReplicas() == nil {
		select {
		case <-ticker.C:
		case <-l.ctx.Done():
		}
	}
}

// confirmReplicas holds the local backends before it asks the leader about them, so that the answer
// cannot predate a truncation that it would not notice (rule W3).
func (l *link) confirmReplicas() error {
	s := l.s
	held := make(map[int]*replica)
	for i, r := range s.replicas {
		if old := l.replicas[i]; old == nil || !old.valid() { // only this goroutine writes it
			if backend, valid := r.Hold(); backend != nil {
				held[i] = &replica{storage: backend, disk: s.disks[i], valid: valid, appended: r.Appended}
			}
		}
	}
	last, err := l.sync(l.ctx, true)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(l.ctx, pollInterval)
	defer cancel()
	for i, r := range held {
		// The leader may not have noticed yet that this host has restarted with an older file.
		if r.end, err = r.lastTID(ctx); err == nil && r.end >= last {
			s.mu.Lock()
			l.replicas[i] = r
			l.applyStateLocked()
			s.mu.Unlock()
		}
	}
	return nil
}

// applyStateLocked makes the view reflect the leader's latest state (rule W2).
func (l *link) applyStateLocked() {
	if !l.following {
		return
	}
	l.s.updateLocked(func(v *view) {
		v.state, v.local = l.state, nil
		if i := l.state.Replica; i >= 0 && i < len(l.replicas) {
			v.local = l.replicas[i]
		}
	})
}

// Connected implements [gatewayproto.Tap].
func (c *connection) Connected(conn gatewayproto.Conn) { c.conn = conn }

// Invalidated implements [gatewayproto.Tap]. The reply to the follow request covers those that precede it.
func (c *connection) Invalidated(inv storage.Invalidation) error {
	l := c.link
	if l == nil {
		return nil
	}
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	switch last := l.s.view.Load().last; {
	case !l.following:
	case inv.TID <= last: // the leader has learned of a transaction too late
		return l.broken(last, "")
	default:
		l.s.relayLocked(inv)
	}
	return nil
}

// Called implements [gatewayproto.Tap].
func (c *connection) Called(method string, args []zeowire.Value) error {
	l := c.link
	if l == nil {
		return nil
	}
	s := l.s
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case method == gatewayproto.MethodFinish && len(args) == 4:
		token, _ := args[0].Int()
		tid, _ := args[1].TID()
		s.announceLocked(uint64(token), tid, sizeOf(args[2], args[3]))
	case method == gatewayproto.MethodState && l.state.Leave: // its sender no longer leads
	case method == gatewayproto.MethodState && len(args) == 1:
		var state gatewayproto.State
		if err := gatewayproto.Decode(args[0], &state); err != nil {
			return err
		}
		if l.following && state.Horizon > l.state.Horizon {
			c.Packed() // cached revisions may no longer exist
		}
		l.state = state
		l.applyStateLocked()
		if state.Leave {
			l.fail(errors.New("the leader is stepping down or shutting down"))
			s.failLaterVotesLocked()
			s.loseVotesLocked()
		}
	case method == zeowire.Info && len(args) == 1:
		objects, _ := args[0].Get("length")
		bytes, _ := args[0].Get("size")
		if s.front != nil {
			s.front.Packed(sizeOf(objects, bytes))
		}
	case method == gatewayproto.MethodClients && len(args) == 2:
		number, _ := args[0].Int()
		disconnect, _ := args[1].Text()
		s.service.spawn(func() { l.reportClients(number, disconnect) })
	default:
		return fmt.Errorf("unknown call %.100q with %d arguments", method, len(args))
	}
	return nil
}

// reportClients answers the leader's request for this host's clients.
func (l *link) reportClients(number int64, disconnect string) {
	clients := gatewayproto.Encode(nil)
	if v := l.s.service; v.g.current.Load() == v && slices.Contains(v.storages(), l.s) {
		clients = l.s.front.Report(l.ctx, disconnect)
	}
	l.report(l.ctx, number, clients)
}

func (l *link) report(ctx context.Context, number int64, clients zeowire.Value) {
	_ = l.feed.conn.Call(ctx, gatewayproto.MethodReport, nil, zeowire.Int(number), clients) // the leader stops waiting by itself
}

func sizeOf(objects, bytes zeowire.Value) (size gatewayproto.Size) {
	size.Objects, _ = objects.Int()
	size.Bytes, size.Known = bytes.Int()
	return size
}
