// Package gatewaymodel checks the rules of a gateway (W1 to W9 and W12 to W16 in docs/develop/rules.md) by
// exploring every state of three small models: of its reads and invalidations, of a forwarded commit,
// and of votes in two mirrors. All assume what tests/models/leadmodel shows: a new leader has fenced its
// predecessor, and has every acknowledged transaction unless it was forced.
package gatewaymodel

import (
	"math/bits"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// Rule is a rule, or a part of one, that a model can leave out.
type Rule string

// The rules.
const (
	AllRules       Rule = ""
	Clip           Rule = "W1: local reads are clipped to the last relayed tid"
	InSyncFlag     Rule = "W2: each invalidation reports whether the backend is in sync"
	Unchanged      Rule = "W3: a truncation suspends local reads"
	LongEnough     Rule = "W3: the backend reaches the last relayed tid when reads resume"
	AskLeader      Rule = "W4: the leader answers requests for the latest state"
	FillGap        Rule = "W5: a new link relays what was missed"
	SameHistory    Rule = "W5: the leader has the last relayed transaction"
	SameAnswer     Rule = "W6: a repeated vote promises no less than the first"
	FenceLink      Rule = "W7: a new link fences the previous one"
	ProveByTID     Rule = "W8: only an announced tid proves a commit"
	NoAnnouncement Rule = "W8: a missing announcement does not disprove a commit"
	PackedEvidence Rule = "W9: a packed gap proves nothing"
	KeepVote       Rule = "W12: an answered vote outlives its link"
	Expire         Rule = "W12: a vote outlives its link for a bounded time"
	AbortUnclaimed Rule = "W12: the leader aborts the votes that the next link does not claim"
	ClaimPeriod    Rule = "W13: a new leader holds back new votes briefly"
	Reserve        Rule = "W13: a reservation holds back new votes"
	RepeatAtFinish Rule = "W13: a vote is repeated only at its finish"
	TooLate        Rule = "W13: a reservation is refused once a new vote has had the lock"
	VoidIfChanged  Rule = "W13: a reservation is void if a missed transaction has changed its objects"
	StaysLost      Rule = "W13: a vote that is known to be lost gets no reservation"
	CancelRepeat   Rule = "W13: a repetition that loses its reservation fails"
	AwaitAgain     Rule = "W14: a repeated vote examines the fates again"
	OnlyLater      Rule = "W14: only the storages that finish later count"
	AwaitFates     Rule = "W14: a finish waits for the fates of the votes in other storages"
	AsNew          Rule = "W14: those fates come from a leader that is at least as new"
	NoneIfLost     Rule = "W14: a lost vote fails the finish if another storage has votes"
	DrainInOrder   Rule = "W15: a drain admits votes while an earlier storage has a transaction"
	DrainReserved  Rule = "W15: a drain admits the repetition of a reserved vote"
	AwaitReceipt   Rule = "W16: a leader steps down only when the gateway has the outcome"
)

// Rivals is the known limit of the rules. It takes two faults, and ends in a transaction that is committed
// in one mirror only. [Votes] leaves out the histories that meet it, unless it is given in place of a rule.
const Rivals Rule = "a lost vote and the conflicting vote that replaced it both get reservations"

// tids is a set of transactions, all of which write the same object. Bit n stands for tid n+1.
type tids uint8

func (t tids) last() uint8 { return uint8(bits.Len8(uint8(t))) }

func (t tids) through(tid uint8) tids { return t & (1<<tid - 1) }

func (t tids) withoutLast() tids { return t.through(max(t.last(), 1) - 1) }

func only(tid uint8) tids { return 1 << tid >> 1 }

// message is an invalidation on the feed or, if tid is 0, the reply to a sync.
type message struct {
	tid    uint8
	inSync bool
}

// readState is a leader, a standby's backend, and the standby's gateway.
type readState struct {
	acked    tids
	issued   uint8 // the last tid that was allocated
	inFlight uint8 // a tid that is finishing, or 0
	disk     tids  // the standby's backend
	inSync   bool  // as the leader believes
	faults   uint8 // left

	linked         bool
	feed           [4]message
	queued         uint8
	relayed        tids
	reportedInSync bool // the leader last reported the backend as in sync
	held           bool // the backend may be read

	syncing, syncSent bool
	holding           bool  // a hold awaits the reply to the sync
	expected          uint8 // the last acknowledged tid when the sync began
}

// Reads explores the reads of a gateway without one rule, with the given numbers of transactions
// and faults. It returns the shortest violation, if any, and the number of states.
func Reads(without Rule, transactions, faults uint8) (*statespace.Violation, int) {
	m := readModel{without, transactions}
	x := statespace.Explore(readState{inSync: true, linked: true, faults: faults}, func(x *statespace.Space[readState], s readState) {
		m.leaderSteps(x, s)
		m.faultSteps(x, s)
		m.gatewaySteps(x, s)
	}, m.breaks)
	return x.Violation, x.Len()
}

type readModel struct {
	without      Rule
	transactions uint8
}

func (m readModel) breaks(s *readState) string {
	read := s.disk.through(s.relayed.last())
	if m.without == Clip {
		read = s.disk
	}
	switch {
	case s.reportedInSync && s.held && read != 0 && read.last() != s.relayed.last(): // nothing found goes to the leader
		return "a local read returns another revision than the last relayed one"
	case s.linked && s.queued == 0 && s.relayed != s.acked:
		return "the clients' caches do not match the leader's log"
	}
	return ""
}

func (s readState) send(m message) readState {
	if s.linked {
		s.feed[s.queued] = m
		s.queued++
	}
	return s
}

func (s readState) unlink() readState {
	s.linked = false
	s.feed = [4]message{}
	s.queued = 0
	s.syncing = false
	s.syncSent = false
	s.holding = false
	s.expected = 0
	return s
}

func (m readModel) leaderSteps(x *statespace.Space[readState], s readState) {
	if n := s; s.inFlight == 0 && s.issued < m.transactions {
		n.issued++
		n.inFlight = n.issued
		if n.inSync = s.inSync && s.disk == s.acked; n.inSync { // rule C4
			n.disk |= only(n.inFlight)
		}
		x.To(n, "the leader begins to finish T%d", n.issued)
	}
	if n := s; s.inFlight != 0 {
		n.acked, n.inFlight = s.acked|only(s.inFlight), 0
		n.inSync = s.inSync && s.disk == n.acked // rule C8
		x.To(n.send(message{s.inFlight, n.inSync}), "T%d is acknowledged", s.inFlight)
	}
	if n := s; s.syncing && !s.syncSent {
		n.syncSent = true
		x.To(n.send(message{0, s.inSync}), "the leader answers the sync")
	}
	switch n := s; {
	case s.inSync:
	case s.disk != s.acked.through(s.disk.last()):
		n.disk = s.disk.withoutLast()
		x.To(m.truncated(n), "the recovery truncates the backend")
	case s.disk != s.acked:
		missing := s.acked &^ s.disk
		n.disk |= missing & -missing
		x.To(n, "the recovery copies a transaction")
	case s.inFlight == 0:
		n.inSync = true
		x.To(n, "the backend rejoins")
	}
}

func (m readModel) truncated(s readState) readState {
	if m.without != Unchanged {
		s.held, s.holding = false, false
	}
	return s
}

func (m readModel) faultSteps(x *statespace.Space[readState], s readState) {
	if s.faults == 0 {
		return
	}
	s.faults--
	if n := s; s.inSync {
		n.inSync = false
		x.To(n, "the backend is dropped")
	} else {
		n.disk = s.disk.withoutLast()
		x.To(m.truncated(n), "a full resync begins to empty the backend")
	}
	n := s
	n.disk, n.held, n.holding = s.disk.withoutLast(), false, false
	x.To(n, "the backend is reopened on an older file, which the leader has not noticed yet")
	x.To(s.unlink(), "the link is cut")
	n = s.unlink()
	n.inFlight, n.inSync = 0, s.inSync && s.disk == s.acked
	x.To(n, "another host takes over without the transaction in flight")
	n.acked = s.acked.withoutLast()
	n.inSync = s.inSync && s.disk == n.acked
	x.To(n, "a forced takeover discards the last transaction")
}

func (m readModel) gatewaySteps(x *statespace.Space[readState], s readState) {
	n := s
	switch last := s.relayed.last(); {
	case s.linked:
	case last != 0 && s.acked&only(last) == 0 && m.without != SameHistory:
		n.linked = true
		n.relayed = s.acked
		n.reportedInSync = false
		n.held = false
		x.To(n, "the gateway disconnects its clients and starts again")
	default:
		n.linked, n.reportedInSync, n.held = true, false, false
		if m.without != FillGap {
			n.relayed |= s.acked &^ s.acked.through(last)
		}
		x.To(n, "the gateway follows the leader again")
	}
	n = s
	if s.linked && !s.syncing {
		n.syncing, n.holding, n.expected = true, true, s.acked.last()
		if m.without == AskLeader && s.relayed.last() < n.expected {
			x.Fail("a client is not given the latest state", "the gateway answers a sync by itself")
		}
		x.To(n, "the gateway holds its backend and sends a sync")
	}
	if s.queued == 0 {
		return
	}
	n = s
	got := s.feed[0]
	n.feed, n.queued = [4]message{s.feed[1], s.feed[2], s.feed[3]}, s.queued-1
	if got.tid == 0 || m.without != InSyncFlag {
		n.reportedInSync = got.inSync
	}
	if got.tid != 0 {
		n.relayed |= only(got.tid)
		x.To(n, "the gateway relays T%d", got.tid)
		return
	}
	if s.relayed.last() < s.expected {
		x.Fail("a client is not given the latest state", "the sync is answered")
	}
	n.held = s.held || s.holding && (s.disk.last() >= s.relayed.last() || m.without == LongEnough)
	n.syncing = false
	n.syncSent = false
	n.holding = false
	n.expected = 0
	x.To(n, "the gateway receives the reply to its sync")
}
