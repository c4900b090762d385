package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file commits to a storage that is a gatewayproto.Gateway. Before its vote, a transaction must be
// admitted. While this host leads, it then takes the usual path. Otherwise it is forwarded: it takes
// no lock and no ticket here, the leader checks and merges it, and the gateway publishes it in the
// leader's order.
//
// The operation log stays here until the outcome is known. If the leader is lost before the vote has
// been answered, the transaction is simply sent to the next one, which may be this host. An answered
// vote outlives its link. If the next leader does not have it, and the transaction was certainly not
// committed, the vote is repeated at the finish. The client has acted on the first answer, so the second
// must promise no less (rule W6). Otherwise the client is disconnected, as it would be if the leader
// were its own server.

const (
	// maxForwards limits how often one vote or one finish is sent.
	maxForwards = 8
	// revoteTimeout limits the silence of a repeated vote without a reservation. Its client may have
	// voted at another server since, so it takes the locks out of order and can deadlock.
	revoteTimeout = 10 * time.Second
	// reservedRevoteTimeout limits one with a reservation, which waits only for uploads.
	reservedRevoteTimeout = 2 * time.Minute
)

// route is the way on which a transaction commits. It is used by the goroutine that votes, and then
// by the one that ends the transaction.
type route struct {
	admitted  bool          // to commit directly; the admission must be released
	exclusive bool          // the client relies on the last tid at the vote
	previous  chan struct{} // settled of the connection's preceding transaction, or nil
	settled   chan struct{} // nil if the transaction was admitted at once

	txn       gatewayproto.Txn // nil unless it is open at a leader
	sent      int              // the operations that txn has
	lost      gatewayproto.Txn // set while its vote is being repeated
	forwarded atomic.Bool      // txn is set; for Server.Clients

	// These fields are set if another gateway has forwarded the transaction to this server.
	origin   *gatewayproto.Origin
	session  *gatewaySession
	kept     *keptVote    // see keepVote
	finishOn *gatewayLink // the link that has requested the finish, and is sent the outcome
}

// admitNow prepares the first vote of t, and reports whether it may join the commit queue. Otherwise
// findRoute decides. Only the reader may call it.
func (t *txn) admitNow() bool {
	c, r := t.c, &t.route
	if r.origin = c.origin(); r.origin != nil {
		t.meta.Python2 = r.origin.Python2
	}
	gateway := c.store.gateway
	if gateway == nil {
		return true
	}
	select {
	case <-c.lastRouted:
		c.lastRouted = nil
	default:
	}
	if c.lastRouted == nil {
		t.entry.reserved = t.isReserved()
		if link, err := gateway.Admit(c.srv.expiredCtx, t.entry.reserved); link == nil && err == nil {
			t.setAdmitted()
			return true
		}
	}
	r.exclusive = c.exclusive || c.legacy != "" || t.meta.TID != 0
	r.previous, r.settled = c.lastRouted, make(chan struct{})
	c.lastRouted = r.settled
	return false
}

func (t *txn) setAdmitted() {
	t.route.admitted = true
	t.c.admitted.Add(1)
}

// needsRoute reports whether the next vote of t must go through findRoute.
func (t *txn) needsRoute() bool { return t.route.settled != nil && !t.route.admitted }

// findRoute forwards the vote and returns the conflicts that the client must resolve. If this host
// turns out to lead, it joins the commit queue instead and returns with t.route.admitted set.
func (t *txn) findRoute(ctx context.Context) (conflicts []zeowire.Value, err error) {
	for attempt := 1; ; attempt++ {
		if t.route.txn == nil {
			if err = t.admit(ctx); err == nil && t.route.admitted {
				t.entry.reserved = t.isReserved() // this host may have become the leader only now
				t.c.store.commits.join(t.entry)
				return nil, nil
			}
		}
		if err == nil {
			if conflicts, err = t.forward(ctx); err == nil {
				return conflicts, nil
			}
		}
		t.endForward()
		switch exception, _ := errors.AsType[*zeowire.Exception](err); {
		case ctx.Err() != nil:
			return nil, zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text("the transaction was aborted"))
		case exception != nil:
			if _, conflict := exception.Conflict(); conflict {
				t.c.store.stats.conflicts.Add(1)
				t.c.activity.conflicts.Add(1)
			}
			return nil, err
		case !errors.Is(err, gatewayproto.ErrInterrupted) && !errors.Is(err, storage.ErrClosed): // staging on a lost link returns the latter
			return nil, err
		case attempt == maxForwards:
			t.c.close(err) // applications retry after a disconnect
			return nil, err
		}
		err = nil
	}
}

// admit waits for a leader. It either admits t, or begins it at the leader and stages its operations.
func (t *txn) admit(ctx context.Context) error {
	c, r := t.c, &t.route
	if r.previous != nil { // the transactions of a connection commit in order
		select {
		case <-r.previous:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	stop := func() bool { return true }
	if r.lost == nil { // a shutdown waits only for votes that have begun
		stop = context.AfterFunc(c.srv.ctx, func() { c.closeAfterFlush(errServerClosed) })
	}
	link, err := c.store.gateway.Admit(ctx, t.isReserved())
	stop()
	switch {
	case err != nil:
		return err
	case link == nil:
		t.setAdmitted()
		return nil
	case c.peer != nil:
		c.close(errNotFollowable)
		return context.Canceled
	}
	origin := gatewayproto.Origin{Client: c.shortName(), Python2: t.meta.Python2, Exclusive: r.exclusive, Legacy: c.legacy != ""}
	if t.removals.any() {
		origin.Caller = c.caller(nil).Caller
	}
	if r.txn, err = link.Begin(ctx, t.meta, origin, voter{c}, r.lost); err != nil {
		return err
	}
	r.forwarded.Store(true)
	t.votes++
	t.changed, err = t.log.replay(ctx, r.txn, t.votes > 1)
	r.sent = len(t.log.ops) + t.log.spilled
	return err
}

// forward sends the operations that the leader does not have yet, which are resolved conflicts, and
// votes.
func (t *txn) forward(ctx context.Context) ([]zeowire.Value, error) {
	r := &t.route
	if all := len(t.log.ops) + t.log.spilled; r.sent < all {
		err := t.log.each(func(i int, o *op) error {
			if i < r.sent {
				return nil
			}
			if o.kind != opCheck && o.kind != opUndo {
				t.changed = append(t.changed, o.oid)
			}
			return t.log.stage(ctx, r.txn, o, o.blob)
		})
		r.sent = all
		if err != nil {
			return nil, err
		}
	}
	vote, err := r.txn.Forward(ctx)
	t.vote = storage.Vote{Changed: vote.Changed, Last: vote.Last}
	if err == nil && len(vote.Conflicts) == 0 {
		err = r.txn.Keep(slices.Concat(t.changed, vote.Changed))
	}
	return vote.Conflicts, err
}

// voter implements [gatewayproto.Voter].
type voter struct{ c *conn }

// CanRepeat is false for a legacy client, which deadlocks if another transaction is published between
// its vote and its finish.
func (v voter) CanRepeat() bool { return v.c.legacy == "" }

func (v voter) Disconnect() { v.c.close(gatewayproto.ErrInterrupted) }

func (v voter) Reserve() (release func(), ok bool) { return v.c.reserve() }

// shortName returns the client's label, or else its address.
func (c *conn) shortName() string {
	if label, _ := c.label.Load().(string); label != "" {
		return label
	}
	return c.nc.RemoteAddr().String()
}

// endForward ends the transaction at the leader, if it is open there.
func (t *txn) endForward() {
	r := &t.route
	if r.txn != nil {
		_ = abort(r.txn) // it does not wait for the leader
	}
	r.txn = nil
	r.forwarded.Store(false)
}

// finishForwarded commits a transaction that has voted at another host.
func (t *txn) finishForwarded(k call) {
	c, st := t.c, t.c.store
	publish := func(inv storage.Invalidation, size gatewayproto.Size) {
		st.stats.forwarded.Add(1)
		c.activity.commits.Add(1)
		st.publisher.relayed(c, inv, func(w *zeowire.Writer) error {
			if size.Known {
				if err := w.Message(sizeInfo(size.Objects, size.Bytes)); err != nil {
					return err
				}
			}
			if k.async {
				return nil
			}
			return w.Message(zeowire.ValueReply(k.id, zeowire.TID(inv.TID)))
		})
		c.flushDirect()
	}
	for attempt := 1; t.route.txn != nil; attempt++ {
		err := t.route.txn.Commit(publish)
		if err == nil {
			t.auditFinish(nil)
			return
		}
		if errors.Is(err, gatewayproto.ErrInterrupted) && c.legacy == "" && attempt < maxForwards {
			err = t.voteAgain()
		}
		if err != nil {
			c.logger().Warn("cannot finish a forwarded transaction", "storage", st.name, "err", err)
			t.auditFinish(err)
			t.abandon(err)
			return
		}
	}
	if t.ticket != nil || t.votePrepared() { // this host has become the leader
		t.finish(k)
	}
}

// voteAgain repeats a vote that the lost leader had answered.
func (t *txn) voteAgain() error {
	r := &t.route
	r.lost, r.txn = r.txn, nil
	r.forwarded.Store(false)
	defer func() { // its reservation must last until the repeated vote has the lock
		_ = abort(r.lost)
		r.lost = nil
	}()
	if !t.c.confirmLeader() {
		return context.Cause(t.c.ctx)
	}
	ctx, cancel := deadline.WithTimeout(t.c.finishes.begin(), reservedRevoteTimeout)
	defer cancel()
	if !r.lost.AfterLoss(cancel) {
		var stop context.CancelFunc
		ctx, stop = deadline.WithTimeout(ctx, revoteTimeout)
		defer stop()
	}
	first := t.vote
	t.vote = storage.Vote{}
	conflicts, err := t.tryVote(ctx, false)
	merged := slices.ContainsFunc(t.vote.Changed, func(oid storage.OID) bool {
		_, known := slices.BinarySearch(first.Changed, oid)
		return !known
	})
	switch {
	case err != nil:
		return fmt.Errorf("repeat the vote at the new leader: %w", err)
	case len(conflicts) > 0, merged, t.route.exclusive && t.vote.Last != first.Last:
		return errors.New("repeat the vote at the new leader: another transaction was committed first")
	}
	return nil
}

// abandon aborts a transaction whose client has requested the finish, and disconnects the client.
func (t *txn) abandon(reason error) {
	t.c.close(reason)
	if t.tx != nil {
		if err := abort(t.tx); err != nil {
			t.c.logger().Warn("cannot abort transaction", "storage", t.c.store.name, "err", err)
		}
	}
}

// leaveRoute releases what the route holds, after the final reply of t has been queued.
func (t *txn) leaveRoute() {
	r := &t.route
	if r.finishOn != nil {
		t.announceEnd()
	}
	if r.admitted {
		t.c.admitted.Add(-1)
		t.c.store.gateway.Release()
	}
	if r.settled != nil {
		t.endForward()
		close(r.settled)
	}
}

// relayed publishes a transaction that c has committed at another host. reply encodes what c is sent
// instead of the invalidation.
func (o *publisher) relayed(c *conn, inv storage.Invalidation, reply func(*zeowire.Writer) error) {
	oids := slices.Compact(slices.Sorted(slices.Values(inv.OIDs)))
	o.mu.Lock()
	defer o.mu.Unlock()
	o.pending = append(o.pending, &ticket{conn: c, done: true, tid: inv.TID, oids: oids, reply: reply})
	o.publishReadyLocked()
}

// front implements [gatewayproto.Front].
type front struct {
	srv *Server
	st  *servedStorage
}

func (f front) Published() storage.TID { return f.st.publisher.lastTID() }

func (f front) Packed(size gatewayproto.Size) { f.st.sendSize(size.Objects, size.Bytes) }

func (f front) CloseGateways(drained bool) {
	f.st.closeGateways(drained)
	f.st.commits.endTerm()
}

func (f front) HoldVotes() (release func()) {
	release, _ = f.st.commits.reserve(nil)
	return release
}

func (f front) CloseAdmitted(before time.Time) {
	for _, c := range f.srv.connections() {
		if c.admitted.Load() > 0 {
			c.closeCommitting(errors.New("the transaction has outlasted the grace period of a switchover"), func(t *txn) bool {
				return t.state == voting || !t.answered.After(before)
			})
		}
	}
	f.st.gateways.abortVotes(func(_ uint64, v *keptVote) bool { return v.conn == nil })
}

func (f front) CloseVoting() {
	for _, c := range f.srv.connections() {
		if c.activity.registered.Load() && c.store == f.st {
			c.closeCommitting(errors.New("an earlier vote of the transaction may have outlasted a switchover"), isVoting)
		}
	}
}

func (f front) ServePeer(nc net.Conn) { <-f.srv.admit(nc, nil, true) }
