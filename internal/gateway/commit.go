package gateway

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/relay"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A forwarded transaction has a connection to the leader for itself, on which it votes and requests
// the finish. The outcome arrives on the feed: the leader announces the tid of the transaction's
// token, and later sends that tid's invalidation like any other. The gateway publishes it as the reply
// to the client's finish, which puts the reply in order with all other invalidations.
//
// If the link is lost during the finish, the next link decides the outcome (rules W7 to W9). By then
// the transaction can no longer commit: the same leader has fenced the old link, or a later leader
// has fenced that leader.
//
//	the same leader, which knows the session   it reports what became of the token
//	a later leader, the tid was announced      committed if and only if the gap has that tid
//	a later leader, no tid was announced       not committed if nothing in the gap has its objects
//
// In every other case the outcome is unknown, and the server disconnects the client.

var errOutcomeUnknown = errors.New("the leader was lost during the finish, and its successor's log does not prove the outcome")

// slots hands out the tokens of forwarded transactions.
type slots struct {
	taken chan struct{} // a semaphore

	mu     sync.Mutex // guards the fields below
	free   []uint64   // a stack, so that few connections stay in use
	issued uint64
}

func (p *slots) init() {
	p.taken = make(chan struct{}, relay.Slots)
	for slot := range uint64(relay.Slots) {
		p.free = append(p.free, slot)
	}
}

// take waits for a free slot, and returns a token in it that was never used.
func (p *slots) take(ctx context.Context) (token uint64, err error) {
	select {
	case p.taken <- struct{}{}:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.issued++
	token, p.free = p.issued*relay.Slots+p.free[len(p.free)-1], p.free[:len(p.free)-1]
	return token, nil
}

func (p *slots) release(token uint64) {
	p.mu.Lock()
	p.free = append(p.free, token%relay.Slots)
	p.mu.Unlock()
	<-p.taken
}

// forwardedTxn implements [relay.Txn].
type forwardedTxn struct {
	relay.LeaderTxn
	link  *link
	conn  *connection
	token uint64 // 0 once the slot is released
}

// Begin implements [relay.Link].
func (l *link) Begin(ctx context.Context, meta storage.Meta, origin relay.Origin) (_ relay.Txn, err error) {
	t := &forwardedTxn{link: l}
	if t.token, err = l.s.slots.take(ctx); err != nil {
		return nil, err
	}
	origin.Token = t.token
	if t.conn, err = l.connectionOf(ctx, t.token%relay.Slots); err != nil && ctx.Err() == nil {
		l.failAfterFeed(err)
		err = relay.ErrInterrupted
	}
	if err == nil {
		t.LeaderTxn, err = t.conn.conn.Begin(ctx, meta, origin)
		err = t.explain(err)
	}
	if err != nil {
		l.s.slots.release(t.token)
		return nil, err
	}
	return t, nil
}

// connectionOf returns the connection of a slot that the caller holds.
func (l *link) connectionOf(ctx context.Context, slot uint64) (c *connection, err error) {
	l.mu.Lock()
	c = l.bySlot[slot]
	l.mu.Unlock()
	if c != nil {
		if err = c.conn.Err(); err == nil {
			return c, nil
		}
		l.discard(c, err)
	}
	c, err = l.join(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bySlot[slot] = c
	return c, err
}

// explain replaces an error that a lost connection has caused before the finish.
func (t *forwardedTxn) explain(err error) error {
	if _, answered := errors.AsType[*zeowire.Exception](err); err != nil && !answered && t.conn.conn.Err() != nil {
		return relay.ErrInterrupted
	}
	return err
}

// Forward implements [relay.LeaderTxn]. Like the leader's own server, it answers only when the client
// has been sent the transactions that the answer refers to.
func (t *forwardedTxn) Forward(ctx context.Context) (relay.Vote, error) {
	vote, err := t.LeaderTxn.Forward(ctx)
	_, refused := errors.AsType[*zeowire.Exception](err)
	if refused || len(vote.Conflicts) > 0 || vote.Last > t.link.s.view.Load().last {
		if _, syncErr := t.link.sync(ctx, false); syncErr != nil && !refused {
			return relay.Vote{}, relay.ErrInterrupted
		}
	}
	return vote, t.explain(err)
}

// Abort implements [storage.Txn].
func (t *forwardedTxn) Abort(ctx context.Context) error {
	err := t.LeaderTxn.Abort(ctx)
	if t.token != 0 {
		t.link.s.slots.release(t.token)
		t.token = 0
	}
	return err
}

// finish is a forwarded transaction that awaits its outcome. It is guarded by servedStorage.mu.
type finish struct {
	oids    []storage.OID
	publish func(storage.Invalidation, relay.Size)
	tid     storage.TID // 0 until the leader has announced it
	size    relay.Size
	outcome chan error // capacity 1
}

// Commit implements [relay.Txn].
func (t *forwardedTxn) Commit(oids []storage.OID, publish func(storage.Invalidation, relay.Size)) error {
	l, s := t.link, t.link.s
	f := &finish{oids: oids, publish: publish, outcome: make(chan error, 1)}
	s.mu.Lock()
	lost := l.ctx.Err() != nil || t.conn.conn.Err() != nil // under mu, so that the next link sees f
	if !lost {
		s.finishes[t.token] = f
	}
	s.mu.Unlock()
	if lost {
		return relay.ErrInterrupted
	}
	if _, err := t.Finish(l.ctx); err != nil {
		l.failAfterFeed(err)
	}
	select {
	case err := <-f.outcome:
		return err
	case <-s.service.ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finishes[t.token] == nil {
		return <-f.outcome
	}
	delete(s.finishes, t.token)
	return errors.New("no leader has reported the outcome of the finish")
}

// announceLocked records the tid that the leader has given to a transaction.
func (s *servedStorage) announceLocked(token uint64, tid storage.TID, size relay.Size) {
	if f := s.finishes[token]; f != nil {
		f.tid, f.size = tid, size
	}
}

// publishOwnLocked publishes inv and returns true if it is a transaction that this host forwarded.
func (s *servedStorage) publishOwnLocked(inv storage.Invalidation) bool {
	for token, f := range s.finishes {
		if f.tid == inv.TID {
			f.publish(inv, f.size)
			s.endLocked(token, nil)
			return true
		}
	}
	return false
}

func (s *servedStorage) endLocked(token uint64, outcome error) {
	s.finishes[token].outcome <- outcome
	delete(s.finishes, token)
}

// decideLocked ends the finishes of the previous link, except those that are in missed. horizon is
// the new leader's latest pack time.
func (s *servedStorage) decideLocked(leader relay.Followed, horizon storage.TID, missed []storage.Invalidation) {
	for token, f := range s.finishes {
		var certain bool // that f was not committed, unless its tid is in missed
		switch {
		case leader.Session != "" && leader.Session == s.leader.Session:
			i := slices.IndexFunc(leader.Finishes, func(known relay.Finish) bool { return known.Token == token })
			if certain = i < 0; i >= 0 && leader.Finishes[i].TID != 0 {
				f.tid = leader.Finishes[i].TID
			}
		case leader.Term == s.leader.Term && leader.Server == s.leader.Server:
			// The leader has forgotten the session, and may itself be in doubt.
		case horizon > s.view.Load().last: // a pack may have removed the evidence
		default:
			certain = f.tid != 0 || !slices.ContainsFunc(missed, f.resembles)
		}
		switch {
		case slices.ContainsFunc(missed, func(inv storage.Invalidation) bool { return inv.TID == f.tid }):
		case certain:
			s.endLocked(token, relay.ErrInterrupted)
		default:
			s.endLocked(token, errOutcomeUnknown)
		}
	}
}

// resembles reports whether inv may be f. Two clients can commit identical transactions, so
// resemblance never proves that it is.
func (f *finish) resembles(inv storage.Invalidation) bool {
	if len(f.oids) == 0 {
		return len(inv.OIDs) == 0
	}
	changed := slices.Sorted(slices.Values(inv.OIDs))
	return !slices.ContainsFunc(f.oids, func(oid storage.OID) bool {
		_, found := slices.BinarySearch(changed, oid)
		return !found
	})
}
