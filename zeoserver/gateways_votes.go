package zeoserver

import (
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// This file keeps the votes of a gateway's clients binding. Such a client stays connected when the
// gateway's link ends, so an answered vote belongs to the session, not to its connection (rule W12).
// The closed connection's goroutine waits with the transaction until the next link requests its finish
// or its abort, or until it is clear that the gateway will not return.
//
// A vote that an earlier leader answered has no transaction here. It gets a reservation in the commit
// queue instead, which lasts in the same way (rule W13).
//
// If a leader aborts a vote and crashes before the gateway has learned that, a transaction over several
// storages can still commit in only some of them.

const (
	// keepAfterClose is how long votes outlive a link that was closed. A gateway that is still running
	// returns at once, and one that has crashed blocks the other clients meanwhile.
	keepAfterClose = 2 * time.Second
	// keepAfterSilence is how long they outlive a link that was silent, as during a pause or a partition.
	// With gatewaySilence, it is the time after which a gateway gives up by default.
	keepAfterSilence = 8 * time.Second
)

// keptVote is an answered vote or a reservation, until its finish begins.
type keptVote struct {
	conn    *conn             // nil for a reservation
	verdict chan *gatewayLink // receives the link that requests the finish, or nil for an abort
	release func()            // ends a reservation
}

// endVoteLocked removes a vote. finishOn is the link that has requested its finish, or nil.
func (s *gatewaySession) endVoteLocked(token uint64, finishOn *gatewayLink) {
	v := s.votes[token]
	delete(s.votes, token)
	switch {
	case v == nil:
	case v.conn == nil:
		v.release()
	default:
		if finishOn != nil {
			s.beginFinishLocked(token)
		}
		v.verdict <- finishOn
	}
}

func (s *gatewaySession) beginFinishLocked(token uint64) {
	s.running++
	s.finishes[token%gatewayproto.Slots] = gatewayproto.Finish{Token: token}
}

// abortVotesLocked aborts the votes for which which returns true.
func (s *gatewaySession) abortVotesLocked(which func(token uint64, v *keptVote) bool) {
	for token, v := range s.votes {
		if which(token, v) {
			s.endVoteLocked(token, nil)
		}
	}
}

func everyVote(uint64, *keptVote) bool { return true }

// abortVotes aborts the votes of all sessions for which which returns true. The caller has closed
// their connections, so that they cannot be kept again.
func (f *gateways) abortVotes(which func(token uint64, v *keptVote) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, s := range f.sessions {
		s.abortVotesLocked(which)
	}
}

// dropVote aborts the kept vote of a connection that the server has closed on purpose.
func (c *conn) dropVote() {
	if c.link() != nil {
		c.store.gateways.abortVotes(func(_ uint64, v *keptVote) bool { return v.conn == c })
	}
}

// expireVotesLocked aborts the votes of a link that has ended, unless another link replaces it in time.
func (f *gateways) expireVotesLocked(l *gatewayLink, after time.Duration) {
	if len(l.session.votes) == 0 {
		return
	}
	pausetimer.AfterFunc(after, func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if s := l.session; s.link == l && len(s.votes) > 0 {
			l.feed.logger().Warn("aborted the votes of a gateway that has not returned",
				"storage", l.feed.store.name, "votes", len(s.votes), "after", after)
			s.abortVotesLocked(everyVote)
		}
	})
}

// claimVotesLocked gives a new link the votes that its gateway still waits for, and aborts the others.
// If mayReserve is set, it tries to reserve the commit lock for those that the session lacks.
func (l *gatewayLink) claimVotesLocked(tokens []uint64, mayReserve bool) {
	s := l.session
	s.abortVotesLocked(func(token uint64, _ *keptVote) bool { return !slices.Contains(tokens, token) })
	for _, token := range tokens {
		if mayReserve && s.votes[token] == nil {
			if release, ok := l.feed.reserve(); ok {
				s.votes[token] = &keptVote{release: release}
			}
		}
	}
}

// describeLocked fills in what became of the transactions of earlier links.
func (s *gatewaySession) describeLocked(reply *gatewayproto.Followed) {
	reply.Finishes = slices.DeleteFunc(slices.Clone(s.finishes[:]), func(finish gatewayproto.Finish) bool { return finish.Token == 0 })
	for _, token := range slices.Sorted(maps.Keys(s.votes)) {
		if s.votes[token].conn != nil {
			reply.Kept = append(reply.Kept, token)
		} else {
			reply.Reserved = append(reply.Reserved, token)
		}
	}
}

// reserve holds back all new votes on behalf of c until release is called, and delays a switchover as
// a vote does. It fails if this leader has already granted the commit lock to a new vote.
func (c *conn) reserve() (release func(), ok bool) {
	st := c.store
	if st.gateway == nil || !st.gateway.Reserve() {
		return nil, false
	}
	unreserve, ok := st.commits.reserve(c)
	if !ok {
		st.gateway.Release()
		return nil, false
	}
	resumePoints := points.Of(st.storage).Hold()
	return func() {
		resumePoints()
		unreserve()
		st.gateway.Release()
	}, true
}

// isReserved reports whether t repeats a vote that has a reservation here.
func (t *txn) isReserved() bool {
	r := &t.route
	if r.origin == nil || r.origin.Repeats == 0 {
		return r.lost != nil && r.lost.Reserved()
	}
	f := &t.c.store.gateways
	f.mu.Lock()
	defer f.mu.Unlock()
	v := t.c.link().session.votes[r.origin.Repeats]
	return v != nil && v.conn == nil
}

// keepVote adds a forwarded vote to its session. It precedes the answer.
func (t *txn) keepVote() {
	r := &t.route
	if r.origin == nil {
		return
	}
	l, f := t.c.link(), &t.c.store.gateways
	f.mu.Lock()
	defer f.mu.Unlock()
	if l.ctx.Err() != nil {
		t.c.close(errLinkEnded) // the vote could never finish, so its answer must not leave
	} else if t.c.ctx.Err() == nil && l.session.votes[r.origin.Token] == nil {
		r.kept = &keptVote{conn: t.c, verdict: make(chan *gatewayLink, 1)}
		l.session.votes[r.origin.Token] = r.kept
	}
}

// forgetVote removes the vote of an ending transaction from its session.
func (t *txn) forgetVote() {
	r := &t.route
	if r.kept == nil || r.finishOn != nil {
		return
	}
	s, f := t.c.link().session, &t.c.store.gateways
	f.mu.Lock()
	defer f.mu.Unlock()
	if s.votes[r.origin.Token] == r.kept {
		delete(s.votes, r.origin.Token)
	}
}

// admitFinish registers a finish that has arrived on the transaction's own connection, and reports
// whether it may proceed. If the link has been fenced, the next one decides (rule W7).
func (t *txn) admitFinish() bool {
	r := &t.route
	if r.origin == nil || r.finishOn != nil {
		return true
	}
	l, f := t.c.link(), &t.c.store.gateways
	f.mu.Lock()
	switch {
	case l.ctx.Err() != nil:
	case r.kept == nil:
		l.session.beginFinishLocked(r.origin.Token)
		r.finishOn = l
	case l.session.votes[r.origin.Token] == r.kept:
		l.session.endVoteLocked(r.origin.Token, l)
	}
	f.mu.Unlock()
	if r.kept != nil {
		r.finishOn = <-r.kept.verdict
	}
	return r.finishOn != nil
}

// outliveConnection waits with a kept vote whose connection has closed, and reports whether its gateway
// has requested the finish. It ends the link, because only a new one can claim the vote.
func (t *txn) outliveConnection() bool {
	if state := t.currentState(); t.route.origin == nil || state != voted && state != prepared {
		return false
	}
	<-t.done
	r, l, f := &t.route, t.c.link(), &t.c.store.gateways
	if r.kept == nil {
		return false
	}
	f.mu.Lock()
	if l.session.votes[r.origin.Token] == r.kept {
		f.endLocked(l, errLinkEnded)
	}
	f.mu.Unlock()
	r.finishOn = <-r.kept.verdict
	return r.finishOn != nil
}

// endKeptVote finishes or aborts a vote that the link has claimed, and replies whether the session
// still had it. The outcome of a finish follows on the feed.
func (c *conn) endKeptVote(k call, args *arguments) error {
	token, finish := uint64(args.int(0)), args.bool(1)
	if args.err != nil {
		return args.err
	}
	l, f := c.link(), &c.store.gateways
	f.mu.Lock()
	defer f.mu.Unlock()
	if l.ctx.Err() != nil {
		return zeowire.NewException(zeowire.ClassStorageTxn, zeowire.Text(errLinkEnded.Error()))
	}
	v := l.session.votes[token]
	k.reply(zeowire.Bool(v != nil && v.conn != nil))
	if !finish {
		l = nil
	}
	c.link().session.endVoteLocked(token, l)
	return nil
}
