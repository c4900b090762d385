package gateway

import (
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A client that has been answered its vote stays connected when the link is lost, and may go on to
// finish in several storages. Each new link therefore claims the outstanding votes, and learns their
// fate (rules W12 to W14).
//
// Votes are not repeated in advance. Prepared votes held the commit lock together, but a new leader
// usually lacks a backend, and can grant it to only one at a time.

// fate is what the current leader has of an answered vote.
type fate uint8

const (
	fateOpen     fate = iota // the vote, on its first link
	fateKept                 // the vote, which has outlived its link
	fateReserved             // a reservation: only repeated votes can pass, and none of them conflicts
	fateLost                 // nothing; a repetition may fail, and no later leader can change that
)

// reservationTimeout is how long a client may hold up all commits before it requests its finish. It has
// no other limit unless transaction-timeout is set.
const reservationTimeout = 10 * time.Second

var errVoteLost = errors.New("the leader has lost a vote of this host, and the transaction may span several storages")

// vote is the state of a forwarded transaction from the answer to its vote until its abort. It is
// guarded by servedStorage.mu.
type vote struct {
	oids      []storage.OID // that it changes
	fate      fate
	holder    *link  // whose leader has the vote or the reservation; nil if there is none, or this host leads
	release   func() // ends a reservation at this host, or nil
	onLoss    func() // set while a reserved vote is being repeated
	requested bool   // its client has requested the finish
	ended     bool   // it has an outcome, or its client is being disconnected
}

// Keep implements [gatewayproto.Txn].
func (t *forwardedTxn) Keep(oids []storage.OID) error {
	s := t.link.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.link.ctx.Err() != nil { // under mu, so that the next link claims the vote
		return gatewayproto.ErrInterrupted
	}
	t.vote = vote{oids: oids, holder: t.link}
	s.votes[t.token] = t
	return nil
}

// Reserved implements [gatewayproto.Txn].
func (t *forwardedTxn) Reserved() bool {
	s := t.link.s
	s.mu.Lock()
	defer s.mu.Unlock()
	return t.fate == fateReserved
}

// AfterLoss implements [gatewayproto.Txn].
func (t *forwardedTxn) AfterLoss(f func()) (reserved bool) {
	s := t.link.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.fate == fateReserved {
		t.onLoss = f
	}
	return t.fate == fateReserved
}

// dropVote releases whatever a leader holds for t, apart from the transaction on its own connection.
func (t *forwardedTxn) dropVote() {
	s := t.link.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.votes[t.token] == nil {
		return
	}
	delete(s.votes, t.token)
	if t.fate == fateOpen && !t.ended && t.conn.conn.Err() != nil {
		t.link.fail(t.conn.conn.Err()) // the abort cannot arrive, so the next link must disown the vote
	}
	t.loseLocked()
	if !s.view.Load().usable() {
		s.service.wake() // awaitFate may wait for this storage
	}
}

// loseLocked gives up what a leader has kept or reserved for t.
func (t *forwardedTxn) loseLocked() {
	if t.release != nil {
		t.release()
	} else if t.holder != nil && t.fate != fateOpen {
		t.holder.disown(t.token)
	}
	if t.onLoss != nil {
		t.onLoss()
	}
	t.fate = fateLost
	t.holder = nil
	t.release = nil
	t.onLoss = nil
}

// expireReservation gives up a reservation whose client has not requested the finish.
func (t *forwardedTxn) expireReservation() {
	s := t.link.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.fate == fateReserved && !t.requested {
		s.service.g.log.Warn("a client has not finished since the failover; other commits no longer wait for it",
			"storage", s.name, "after", reservationTimeout)
		t.loseLocked()
	}
}

// disown aborts a vote or a reservation that the link has claimed. If that fails, the link has ended,
// and the next one does not claim it.
func (l *link) disown(token uint64) {
	l.s.service.spawn(func() {
		_ = l.feed.conn.Call(l.ctx, gatewayproto.MethodEnd, nil, zeowire.Int(int64(token)), zeowire.Bool(false))
	})
}

// claimsLocked returns the tokens of the votes that a new link claims.
func (s *servedStorage) claimsLocked() (tokens []uint64) {
	for token, t := range s.votes {
		if !t.ended && t.fate != fateLost {
			tokens = append(tokens, token)
		}
	}
	return tokens
}

// settleVotesLocked records the fates of the votes at the next leader, which is this host if from has no link.
// It follows decideLocked, and precedes the publication of missed.
func (s *servedStorage) settleVotesLocked(from *source, leader gatewayproto.Followed, canCommit bool, missed []storage.Invalidation) {
	l := from.link
	for _, token := range slices.Concat(leader.Kept, leader.Reserved) {
		if s.votes[token] == nil { // aborted since it was claimed
			l.disown(token)
		}
	}
	for token, t := range s.votes {
		before := t.fate
		t.fate, t.holder = fateLost, nil
		t.ended = t.ended || s.finishes[token] != nil // it is in missed
		switch {
		case slices.Contains(leader.Kept, token):
			t.fate, t.holder = fateKept, l
			continue
		case slices.Contains(leader.Reserved, token):
			t.fate, t.holder = fateReserved, l
		case l == nil && canCommit && !t.ended && before != fateLost:
			if release, ok := t.voter.Reserve(); ok {
				resumePoints := points.Of(from.storage).Hold() // the server cannot reach that storage yet
				t.fate, t.release = fateReserved, func() { resumePoints(); release() }
			}
		}
		if !t.ended && !t.voter.CanRepeat() {
			t.ended = true
			t.voter.Disconnect()
		}
		if t.ended || before == fateLost || t.fate == fateLost || t.overtakenBy(missed) {
			t.loseLocked()
		} else if before != fateReserved {
			pausetimer.AfterFunc(reservationTimeout, t.expireReservation)
		}
	}
}

// overtakenBy reports whether one of the transactions has changed an object of the vote. That is
// possible if the vote was lost before the last leader was.
func (v *vote) overtakenBy(missed []storage.Invalidation) bool {
	own := slices.Sorted(slices.Values(v.oids))
	return slices.ContainsFunc(missed, func(inv storage.Invalidation) bool {
		return slices.ContainsFunc(inv.OIDs, func(oid storage.OID) bool {
			_, found := slices.BinarySearch(own, oid)
			return found
		})
	})
}

// loseVotesLocked gives up the votes and reservations that have outlasted the grace period of a leader.
// A hung client would otherwise hold up its successor too.
func (s *servedStorage) loseVotesLocked() {
	for _, t := range s.votes {
		t.loseLocked()
	}
}

// failLaterVotesLocked precedes the loss of all votes of s. Their transactions may be waiting to vote in
// later storages, and should fail there, before any participant has finished.
func (s *servedStorage) failLaterVotesLocked() {
	if len(s.claimsLocked()) == 0 {
		return
	}
	for _, other := range s.service.storages() {
		if s.precedes(other) {
			other.front.CloseVoting()
		}
	}
}

// awaitFate waits until a vote that has lost its link may finish, and returns its fate.
//
// A direct client would have lost its connections to all storages at once, so its first finish would
// fail and abort the rest. Here the first finish must not succeed if a later one can fail. The gateway
// does not know which votes belong to one transaction, so it considers all that ZODB would finish later
// (rule W14).
func (t *forwardedTxn) awaitFate() (fate, error) {
	s := t.link.s
	for {
		changed := s.service.nextChange()
		s.mu.Lock()
		own, term, known := t.fate, s.leader.Term, s.view.Load().usable()
		s.mu.Unlock()
		shared, lost := false, own == fateLost
		for _, other := range s.service.storages() {
			if s.precedes(other) {
				voted, anyLost, current := other.summarizeVotes(term)
				shared, lost, known = shared || voted, lost || anyLost, known && (current || !voted)
			}
		}
		switch {
		case known && shared && lost:
			return own, errVoteLost
		case known:
			return own, nil
		}
		select {
		case <-changed:
		case <-s.ctx.Done():
			return own, noLeader()
		}
	}
}

// summarizeVotes reports whether the storage has outstanding votes, whether one of them is lost, and
// whether that is the answer of a leader of at least the given term.
func (s *servedStorage) summarizeVotes(term uint64) (voted, lost, current bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.votes {
		if !t.ended {
			voted, lost = true, lost || t.fate == fateLost
		}
	}
	return voted, lost, s.view.Load().usable() && s.leader.Term >= term
}
