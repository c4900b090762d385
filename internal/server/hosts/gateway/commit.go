package gateway

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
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
// In every other case the outcome is unknown, and the server disconnects the client. A leader that
// steps down avoids that: it first waits for the gateway to confirm its outcomes (rule W16).

var errOutcomeUnknown = errors.New("the leader was lost during the finish, and its successor's log does not prove the outcome")

// slots hands out the tokens of forwarded transactions.
type slots struct {
	taken chan struct{} // a semaphore

	mu     sync.Mutex // guards the fields below
	free   []uint64   // a stack, so that few connections stay in use
	users  [gatewayproto.Slots]uint8
	issued uint64
}

func (p *slots) init() {
	p.taken = make(chan struct{}, gatewayproto.Slots)
	for slot := range uint64(gatewayproto.Slots) {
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
	slot := p.free[len(p.free)-1]
	p.free = p.free[:len(p.free)-1]
	return p.issueLocked(slot), nil
}

// share returns a new token in the slot of a lost vote. Its repetition must not wait for a free slot,
// because new votes may have them all, and wait for it.
func (p *slots) share(lost uint64) (token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.issueLocked(lost % gatewayproto.Slots)
}

func (p *slots) issueLocked(slot uint64) (token uint64) {
	p.issued++
	p.users[slot]++
	return p.issued*gatewayproto.Slots + slot
}

func (p *slots) release(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	slot := token % gatewayproto.Slots
	if p.users[slot]--; p.users[slot] == 0 {
		p.free = append(p.free, slot)
		<-p.taken
	}
}

// forwardedTxn implements [gatewayproto.Txn].
type forwardedTxn struct {
	gatewayproto.LeaderTxn
	vote
	link    *link // on which it began
	conn    *connection
	voter   gatewayproto.Voter
	token   uint64
	repeats bool // a lost vote
	aborted bool
}

// Begin implements [gatewayproto.Link].
func (l *link) Begin(ctx context.Context, meta storage.Meta, origin gatewayproto.Origin, voter gatewayproto.Voter, lost gatewayproto.Txn) (_ gatewayproto.Txn, err error) {
	t := &forwardedTxn{link: l, voter: voter}
	if lost, ok := lost.(*forwardedTxn); ok {
		t.token, t.repeats, origin.Repeats = l.s.slots.share(lost.token), true, lost.token
	} else if t.token, err = l.s.slots.take(ctx); err != nil {
		return nil, err
	}
	origin.Token = t.token
	if t.conn, err = l.connectionOf(ctx, t.token%gatewayproto.Slots); err != nil && ctx.Err() == nil {
		l.awaitFeed() // the link stays: if the leader only refuses connections, a new one would fail too
		l.checkConnections()
		err = fmt.Errorf("%w: %v", gatewayproto.ErrInterrupted, err)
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
	c, err = l.join(ctx, l.s.service.joining)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bySlot[slot] = c
	return c, err
}

// explain replaces an error that a lost connection has caused before the finish.
func (t *forwardedTxn) explain(err error) error {
	if _, answered := errors.AsType[*zeowire.Exception](err); err != nil && !answered && t.conn.conn.Err() != nil {
		return gatewayproto.ErrInterrupted
	}
	return err
}

// Forward implements [gatewayproto.LeaderTxn]. Like the leader's own server, it answers only when the client
// has been sent the transactions that the answer refers to.
func (t *forwardedTxn) Forward(ctx context.Context) (gatewayproto.Vote, error) {
	vote, err := t.LeaderTxn.Forward(ctx)
	_, refused := errors.AsType[*zeowire.Exception](err)
	if refused || len(vote.Conflicts) > 0 || vote.Last > t.link.s.view.Load().last {
		if _, syncErr := t.link.sync(ctx, false); syncErr != nil && !refused {
			return gatewayproto.Vote{}, gatewayproto.ErrInterrupted
		}
	}
	return vote, t.explain(err)
}

// Abort implements [storage.Txn].
func (t *forwardedTxn) Abort(ctx context.Context) error {
	err := t.LeaderTxn.Abort(ctx)
	if !t.aborted {
		t.aborted = true
		t.dropVote()
		t.link.s.slots.release(t.token)
	}
	return err
}

// finish is a forwarded transaction that awaits its outcome. It is guarded by servedStorage.mu.
type finish struct {
	oids    []storage.OID
	publish func(storage.Invalidation, gatewayproto.Size)
	tid     storage.TID // 0 until the leader has announced it
	size    gatewayproto.Size
	outcome chan error // capacity 1
}

// Commit implements [gatewayproto.Txn].
func (t *forwardedTxn) Commit(publish func(storage.Invalidation, gatewayproto.Size)) error {
	s := t.link.s
	s.mu.Lock()
	t.requested = true
	s.mu.Unlock()
	if t.repeats { // the leader may have changed again since the fates were examined
		if _, err := t.awaitFate(); err != nil {
			return err
		}
	}
	err := t.finishAs(fateOpen, publish)
	for attempt := 1; errors.Is(err, gatewayproto.ErrInterrupted); attempt++ {
		switch fate, err := t.awaitFate(); {
		case err != nil:
			return err
		case fate != fateKept:
			return gatewayproto.ErrInterrupted
		case attempt == maxAttempts:
			return errors.New("the link to the leader keeps breaking")
		}
		err = t.finishAs(fateKept, publish)
	}
	return err
}

// finishAs requests the finish if the vote still has the expected fate, and waits for the outcome.
func (t *forwardedTxn) finishAs(expected fate, publish func(storage.Invalidation, gatewayproto.Size)) error {
	s := t.link.s
	if err := t.conn.conn.Err(); err != nil && expected == fateOpen {
		t.link.failAfterFeed(err) // the next link claims the vote
	}
	s.mu.Lock()
	l, f := t.holder, &finish{oids: t.oids, publish: publish, outcome: make(chan error, 1)}
	lost := t.fate != expected || l.ctx.Err() != nil // under mu, so that the next link sees f
	if !lost {
		s.finishes[t.token] = f
	}
	s.mu.Unlock()
	if lost {
		return gatewayproto.ErrInterrupted
	}
	if err := t.requestFinish(l); err != nil {
		l.failAfterFeed(err)
	}
	select {
	case err := <-f.outcome:
		return err
	case <-s.ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.finishes[t.token] == nil {
		return <-f.outcome
	}
	delete(s.finishes, t.token)
	return errors.New("no leader has reported the outcome of the finish")
}

// requestFinish requests the finish on l, which has the vote.
func (t *forwardedTxn) requestFinish(l *link) error {
	if l == t.link {
		_, err := t.Finish(l.ctx)
		return err
	}
	return l.feed.conn.Call(l.ctx, gatewayproto.MethodEnd, func(v zeowire.Value) error {
		l.s.mu.Lock()
		defer l.s.mu.Unlock()
		if !v.Equal(zeowire.Bool(true)) && l.s.finishes[t.token] != nil { // the leader has aborted it since
			t.fate, t.holder = fateLost, nil
			l.s.endLocked(t.token, gatewayproto.ErrInterrupted)
		}
		return nil
	}, zeowire.Int(int64(t.token)), zeowire.Bool(true))
}

// announceLocked records the tid that the leader has given to a transaction.
func (s *servedStorage) announceLocked(token uint64, tid storage.TID, size gatewayproto.Size) {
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
	if t := s.votes[token]; t != nil && !errors.Is(outcome, gatewayproto.ErrInterrupted) {
		t.ended = true
		if t.fate == fateKept {
			t.holder = nil // the finish has consumed it
		}
	}
	s.finishes[token].outcome <- outcome
	delete(s.finishes, token)
}

// decideLocked ends the finishes of the previous link, except those that are in missed. horizon is
// the new leader's latest pack time.
func (s *servedStorage) decideLocked(leader gatewayproto.Followed, horizon storage.TID, missed []storage.Invalidation) {
	for token, f := range s.finishes {
		var certain bool // that f was not committed, unless its tid is in missed
		switch {
		case leader.Session != "" && leader.Session == s.leader.Session:
			i := slices.IndexFunc(leader.Finishes, func(known gatewayproto.Finish) bool { return known.Token == token })
			certain = i < 0
			if i >= 0 && leader.Finishes[i].TID != 0 {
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
			s.endLocked(token, gatewayproto.ErrInterrupted)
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
