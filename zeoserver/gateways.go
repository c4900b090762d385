package zeoserver

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file serves the gateways of other hosts, which follow this server; internal/zeo/gatewayproto has the
// protocol. A gateway has a session here, and the session has one link at a time: a feed and the
// connections that have joined it. A new link fences the previous one, and waits for the finishes that
// it had begun, so that their outcomes are final when they are reported to the gateway (rule W7).
//
// Lock order: publisher.mu, then gateways.mu, then outbox.mu.

const (
	// gatewaySilence is how long a gateway may be silent before its link is closed.
	gatewaySilence = 5 * time.Second
	// maxIdleSessions limits the sessions without a link, which wait for their gateways to return.
	maxIdleSessions = 256
	// maxLinkConns limits the connections of a link: one for each slot, and some that are closing.
	maxLinkConns = 2 * gatewayproto.Slots
)

var (
	errNotFollowable = errors.New("this server is not the leader")
	errLinkEnded     = errors.New("the gateway's link has ended")
	errLinkSilent    = errors.New("the gateway is silent")
	errLinkReplaced  = errors.New("the gateway has a link on a later connection")
)

// gateways is the state of the gateways that follow one storage.
type gateways struct {
	mu         sync.Mutex // guards the fields below, and those of the sessions and links
	conns      map[*conn]bool
	sessions   []*gatewaySession // the most recently linked one last
	registered uint64            // the number of connections so far
}

type gatewaySession struct {
	id         string
	link       *gatewayLink
	finishes   [gatewayproto.Slots]gatewayproto.Finish
	running    int                  // finishes in progress
	idle       chan struct{}        // if not nil, closed when running drops to 0
	votes      map[uint64]*keptVote // by token
	receipt    receipt
	committing atomic.Int32 // transactions between vote and end; not guarded
}

type gatewayLink struct {
	id       string
	session  *gatewaySession
	feed     *conn
	replicas []string
	answered bool            // the reply to the follow request has been queued
	ctx      context.Context // cancelled when the link ends; changes only with gateways.mu held
	end      context.CancelCauseFunc
	silence  *pausetimer.Timer
	asked    sync.Map // the number of a request for the clients, and the channel for its answer

	state gatewayproto.State // as last sent; guarded by publisher.mu
}

// peer is the state of a connection from a gateway.
type peer struct {
	store  *servedStorage
	number uint64                              // in the order of registration
	link   atomic.Pointer[gatewayLink]         // nil until the connection follows or joins
	origin atomic.Pointer[gatewayproto.Origin] // of the latest transaction
}

// link returns the link of a gateway's connection, or nil. Any goroutine may call it.
func (c *conn) link() *gatewayLink {
	if !c.activity.registered.Load() || c.peer == nil {
		return nil
	}
	return c.peer.link.Load()
}

// term returns the term in which the storage commits by itself. ok is false on a standby, which
// cannot be followed: its own forwarded finishes could outlive any fence.
func (st *servedStorage) term() (term uint64, ok bool) {
	if st.gateway == nil {
		return 0, true
	}
	return st.gateway.Term()
}

// findFollowed returns the storage that a gateway registers for, or nil if name is not a gateway's.
func (c *conn) findFollowed(name string) (*servedStorage, error) {
	name, ok := strings.CutPrefix(name, gatewayproto.Prefix)
	if !ok && c.peer == nil {
		return nil, nil
	}
	st := c.requested
	if st == nil || st.name != name || c.peer != nil && c.peer.store != st {
		return nil, zeowire.ValueError(c.unknownStorage(name)) // not logged, because the gateway retries
	}
	f := &st.gateways
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, leads := st.term(); !leads { // under mu, so that closeGateways misses nothing
		return nil, zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text(errNotFollowable.Error()))
	}
	if c.peer == nil {
		f.registered++
		c.peer = &peer{store: st, number: f.registered}
		context.AfterFunc(c.ctx, func() { f.remove(c) })
		if f.conns == nil {
			f.conns = make(map[*conn]bool)
		}
		f.conns[c] = true
	}
	return st, nil
}

func (f *gateways) remove(c *conn) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.conns, c)
	if l := c.peer.link.Load(); l != nil && l.feed == c {
		f.endLocked(l, errLinkEnded)
	}
}

// endLocked fences a link: none of its transactions begins to finish any more.
func (f *gateways) endLocked(l *gatewayLink, reason error) {
	if l.ctx.Err() != nil {
		return
	}
	l.end(reason)
	l.silence.Stop()
	l.session.receipt.limitLocked(keepAfterClose)
	if errors.Is(context.Cause(l.feed.ctx), errLinkSilent) {
		f.expireVotesLocked(l, keepAfterSilence)
	} else {
		f.expireVotesLocked(l, keepAfterClose)
	}
	for c := range f.conns {
		if c.peer.link.Load() == l && (c != l.feed || c.ctx.Err() == nil) { // a closing feed may be flushing
			c.close(reason)
		}
	}
}

// follow makes the connection the feed of a new link. It blocks the reader, since the gateway waits.
func (c *conn) follow(k call, args *arguments) error {
	var request gatewayproto.Follow
	if err := gatewayproto.Decode(args.at(0), &request); err != nil {
		return zeowire.ValueError(err.Error())
	}
	st := c.store
	term, leads := st.term()
	if !leads || term < request.Term {
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text(errNotFollowable.Error()))
	}
	if len(request.Votes) > 2*gatewayproto.Slots { // a vote and its repetition share a slot
		return zeowire.ValueError("too many votes")
	}
	if c.rejection != nil && request.Session == "" {
		return storageError(c.rejection)
	}
	c.exemptFromLimit()
	l, idle, err := st.gateways.link(c, request, !st.health.Failed())
	if err != nil {
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text(err.Error()))
	}
	select {
	case <-idle:
	case <-c.ctx.Done():
		return context.Cause(c.ctx)
	}
	if !c.confirmLeader() {
		return context.Cause(c.ctx)
	}
	reply := gatewayproto.Followed{Server: c.store.life.id, Term: term, Session: l.session.id, Link: l.id}
	reply.Settings, reply.Addresses = c.settings(), c.addresses()
	st.gateways.mu.Lock()
	l.session.describeLocked(&reply)
	st.gateways.mu.Unlock()
	state := st.fullState()
	st.publisher.withLock(func(o *publisher) {
		var missed []storage.Invalidation
		reply.Last, reply.Continuous = o.last, true
		if request.After != storage.MaxTID {
			missed, reply.Continuous = o.queue.after(request.After)
		}
		l.sendStateLocked(state, true)
		k.reply(zeowire.Tuple(gatewayproto.Encode(reply), gatewayproto.EncodeLog(missed)))
	})
	st.gateways.markAnswered(l)
	return nil
}

// link fences the previous link of the gateway and returns a new one. idle is closed when the
// finishes of earlier links have ended. It refuses a request that a later connection has overtaken,
// because its list of votes may be out of date (rule W12).
func (f *gateways) link(feed *conn, request gatewayproto.Follow, canCommit bool) (l *gatewayLink, idle <-chan struct{}, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	session := &gatewaySession{id: rand.Text(), votes: make(map[uint64]*keptVote), receipt: receipt{changed: make(chan struct{}, 1)}}
	if i := slices.IndexFunc(f.sessions, func(s *gatewaySession) bool { return s.id == request.Session }); i >= 0 {
		session = f.sessions[i]
		if feed.peer.number < session.link.feed.peer.number {
			return nil, nil, errLinkReplaced
		}
		f.endLocked(session.link, errLinkEnded)
		f.sessions = slices.Delete(f.sessions, i, i+1)
	}
	unlinked := 0
	for i, s := range slices.Backward(f.sessions) {
		if s.link.ctx.Err() != nil {
			if unlinked++; unlinked > maxIdleSessions {
				f.sessions = slices.Delete(f.sessions, i, i+1)
			}
		}
	}
	l = &gatewayLink{id: rand.Text(), session: session, feed: feed, replicas: request.Replicas}
	l.ctx, l.end = context.WithCancelCause(context.Background())
	l.silence = pausetimer.AfterFunc(gatewaySilence, func() { feed.close(errLinkSilent) })
	session.link, f.sessions = l, append(f.sessions, session)
	feed.peer.link.Store(l)
	l.claimVotesLocked(request.Votes, canCommit)
	if feed.ctx.Err() != nil { // remove has missed the link
		f.endLocked(l, errLinkEnded)
	}
	if session.idle == nil {
		session.idle = make(chan struct{})
	}
	idle = session.idle
	session.signalIdleLocked()
	return l, idle, nil
}

func (s *gatewaySession) signalIdleLocked() {
	if s.running == 0 && s.idle != nil {
		close(s.idle)
		s.idle = nil
	}
}

// admitOverLimit reports whether a connection beyond MaxConnections may register for name all the same.
// A gateway's clients are connected already, so it may replace its link and add to it. The connection is
// closed unless it does so in time.
func (c *conn) admitOverLimit(name string) bool {
	if !c.overLimit || !strings.HasPrefix(name, gatewayproto.Prefix) {
		return false
	}
	timer := pausetimer.AfterFunc(gatewaySilence, func() {
		if c.link() == nil {
			c.close(c.rejection)
		}
	})
	context.AfterFunc(c.ctx, func() { timer.Stop() })
	return true
}

// exemptFromLimit accepts a connection of admitOverLimit for good.
func (c *conn) exemptFromLimit() {
	s := c.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.overLimit && !c.exempt {
		c.exempt = true
		s.exempt++
	}
}

// after returns the transactions after tid. It returns false if the queue does not have all of them
// as they were committed, or if there is no transaction tid (rule W5).
func (q *invalidationQueue) after(tid storage.TID) ([]storage.Invalidation, bool) {
	if !q.known || tid < q.packed || tid != q.base && !q.has(tid) {
		return nil, false
	}
	i := len(q.entries)
	for i > 0 && q.entries[i-1].TID > tid {
		i--
	}
	return q.entries[i:], true
}

// joinLink adds the connection to a link.
func (c *conn) joinLink(k call, args *arguments) error {
	if err := c.store.gateways.join(c, args.text(0)); err != nil {
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text(err.Error()))
	}
	c.exemptFromLimit()
	k.reply(zeowire.None())
	return nil
}

func (f *gateways) join(c *conn, id string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	i := slices.IndexFunc(f.sessions, func(s *gatewaySession) bool { return s.link.id == id && s.link.ctx.Err() == nil })
	if i < 0 {
		return errLinkEnded
	}
	l, joined := f.sessions[i].link, 0
	for other := range f.conns {
		if other.peer.link.Load() == l {
			joined++
		}
	}
	if joined >= maxLinkConns {
		return errTooManyConns
	}
	c.peer.link.Store(l)
	return nil
}

// syncGateway replies after the invalidations of all transactions that any client has been sent.
func (c *conn) syncGateway(k call, args *arguments) error {
	full := args.bool(0)
	c.heardFromGateway()
	return c.replyAsLeader(k, func() (rest func()) {
		var state gatewayproto.State
		if full {
			state = c.store.fullState()
		}
		c.store.publisher.withLock(func(*publisher) {
			if full {
				c.peer.link.Load().sendStateLocked(state, false)
			}
			k.reply(zeowire.None())
		})
		return nil
	})
}

// heardFromGateway restarts the silence timer if the connection is a feed.
func (c *conn) heardFromGateway() {
	if c.peer == nil {
		return
	}
	if l := c.peer.link.Load(); l != nil && l.feed == c && l.ctx.Err() == nil {
		l.silence.Reset(gatewaySilence)
	}
}

// fullState returns the part of the state that is too expensive to compute for each transaction.
func (st *servedStorage) fullState() gatewayproto.State {
	state := gatewayproto.State{Failed: st.health.Failed(), KnowsPython: st.reportsPython()}
	if m := past.MirrorOf(st.storage); m != nil {
		state.Mirror, state.Horizon = true, m.PackHorizon()
	}
	return state
}

// sendStateLocked completes state, and queues it if it has changed or always is set. It runs after
// the last published transaction became visible, so a backend that is in sync now has it (rule W2).
func (l *gatewayLink) sendStateLocked(state gatewayproto.State, always bool) {
	st := l.feed.store
	state.Horizon = max(state.Horizon, l.state.Horizon) // another sync may have overtaken this one
	state.Python2, state.Replica = st.holdsPython2(), slices.IndexFunc(l.replicas, st.health.Readable)
	if always || state != l.state {
		l.state = state
		l.queue(zeowire.AsyncCall(gatewayproto.MethodState, gatewayproto.Encode(state)))
	}
}

// queue appends a message to the feed without flushing it.
func (l *gatewayLink) queue(m zeowire.Message) {
	out := &l.feed.out
	out.mu.Lock()
	defer out.mu.Unlock()
	if ok, err := out.pushLocked(func(w *zeowire.Writer) error { return w.Message(m) }); !ok || err != nil {
		out.closeLocked()
	}
}

// wantsInvalidationLocked prepares a gateway's connection for a publication, and reports whether it
// is to be sent the invalidation. The caller holds publisher.mu.
func (c *conn) wantsInvalidationLocked(tid storage.TID, oids []storage.OID) bool {
	switch l := c.peer.link.Load(); {
	case l == nil:
	case l.feed == c:
		l.sendStateLocked(l.state, false)
	default:
		c.out.publish(tid, oids, nil)
		return false
	}
	return true
}

// setOrigin describes the client of the next transaction or pack.
func (c *conn) setOrigin(k call, args *arguments) error {
	origin := new(gatewayproto.Origin)
	if err := gatewayproto.Decode(args.at(0), origin); err != nil {
		return zeowire.ValueError(err.Error())
	}
	c.peer.origin.Store(origin)
	c.exclusive = origin.Exclusive
	c.label.Store(clipped(origin.Client))
	k.reply(zeowire.None())
	return nil
}

// origin returns the origin of the latest transaction of a gateway's connection, or nil.
func (c *conn) origin() *gatewayproto.Origin {
	if c.peer == nil {
		return nil
	}
	return c.peer.origin.Load()
}

// announceFinish sends the tid of a forwarded transaction to its gateway before any backend can commit
// it (rule W8).
func (t *txn) announceFinish() {
	l := t.route.finishOn
	// Only the tids that a mirror chooses are certain never to belong to another transaction.
	if l != nil && t.meta.TID == 0 && t.vote.TID != 0 && past.MirrorOf(t.c.store.storage) != nil {
		l.queue(zeowire.AsyncCall(gatewayproto.MethodFinish, zeowire.Int(int64(t.route.origin.Token)), zeowire.TID(t.vote.TID), zeowire.None(), zeowire.None()))
		l.feed.flushDirect()
	}
}

// announceCommit records that a forwarded transaction was committed. It precedes the publication.
func (t *txn) announceCommit(tid storage.TID, objects, bytes int64) {
	if t.route.finishOn == nil {
		return
	}
	l, f, token := t.route.finishOn, &t.c.store.gateways, t.route.origin.Token
	f.mu.Lock()
	l.session.finishes[token%gatewayproto.Slots] = gatewayproto.Finish{Token: token, TID: tid}
	f.mu.Unlock()
	l.queue(zeowire.AsyncCall(gatewayproto.MethodFinish, zeowire.Int(int64(token)), zeowire.TID(tid), zeowire.Int(objects), zeowire.Int(bytes)))
}

// announceEnd follows the publication or the failure of a forwarded finish.
func (t *txn) announceEnd() {
	l, f := t.route.finishOn, &t.c.store.gateways
	l.feed.flushDirect() // the gateway's client is waiting
	f.mu.Lock()
	defer f.mu.Unlock()
	if l != t.c.link() && l.session.finishes[t.route.origin.Token%gatewayproto.Slots].TID == 0 {
		f.endLocked(l, errLinkEnded) // a kept vote has no connection whose end would report the failure
	}
	l.session.receipt.expectLocked(l)
	l.session.running--
	l.session.signalIdleLocked()
}

// closeGateways disconnects all gateways, after they have been sent what is queued.
func (st *servedStorage) closeGateways(drained bool) {
	f := &st.gateways
	st.publisher.withLock(func(*publisher) {
		f.mu.Lock()
		defer f.mu.Unlock()
		for _, s := range f.sessions {
			f.dismissLocked(s.link, drained)
			s.abortVotesLocked(everyVote)
		}
		f.sessions = nil
		for c := range f.conns {
			if c.peer.link.Load() == nil {
				c.close(errServerClosed)
			}
		}
	})
}

// dismissIfIdle ends the link of a session for a shutdown, unless a transaction still needs it.
func (st *servedStorage) dismissIfIdle(s *gatewaySession) {
	f := &st.gateways
	st.publisher.withLock(func(*publisher) {
		f.mu.Lock()
		defer f.mu.Unlock()
		if s.committing.Load() == 0 {
			f.dismissLocked(s.link, false)
		}
	})
}

// dismissLocked fences a link, and lets its gateway close it. If the server closed it, a failing write
// could make the gateway discard the end of the feed, which has the outcomes of the last finishes. The
// caller also holds publisher.mu.
func (f *gateways) dismissLocked(l *gatewayLink, drained bool) {
	if l.ctx.Err() != nil {
		return
	}
	l.end(errServerClosed)
	l.silence.Stop()
	state := l.state
	state.Drained, state.Leave = drained, true
	l.sendStateLocked(state, false)
	l.feed.out.wake()
	for c := range f.conns {
		if c.peer.link.Load() != l {
			continue
		}
		time.AfterFunc(flushTimeout, func() { c.close(errServerClosed) })
	}
}
