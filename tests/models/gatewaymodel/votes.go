package gatewaymodel

import (
	"slices"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// This model has two transactions, T1 and T2. Each votes in mirrors 1 and 2 through a gateway, and then
// finishes in both. A finish is one step, because commits.go covers an outcome that is in doubt. A vote
// is admitted and gets the lock in one step. Neither a switchover nor a repeated vote times out, and a
// stalled drain makes no exceptions, so a wait for any of these counts as a deadlock.

// fate is what a gateway knows of a vote, as in internal/server/hosts/gateway.
type fate uint8

const (
	absent fate = iota // not answered yet, or ended
	open
	kept
	reserved
	lost
)

// part is a transaction in one mirror.
type part struct {
	fate                fate
	locked, reservation bool // at the leader
	committed           bool
	missed              bool // its objects have changed, and its link has not relayed that
}

func (p part) admitted() bool { return p.locked || p.reservation }

// reference is how a transaction could end on direct connections, each of which ends when the link to
// its mirror does. A fault that ends the first connection before the first finish is requested aborts
// both parts. One that ends only the second, or ends it after that request, can split the transaction.
//
// A gateway outlasts faults that abort a direct transaction, and so meets later ones. A fault after
// the request is therefore judged as if it were the first.
type reference uint8

const (
	unharmed reference = iota
	aborted
	split
)

type transaction struct {
	parts     [2]part
	at        uint8 // the mirror of its next call
	voted     bool  // in both mirrors
	requested bool  // the first finish
	repeating bool  // the vote in mirror at
	ended     bool
	failed    bool // a finish
	direct    reference
}

// link is a gateway's view of its link to one mirror. It may be up although its leader is gone.
type link struct {
	up   bool
	term uint8
}

type voteState struct {
	conflicts [2]bool // by mirror: T1 and T2 change the same object
	together  bool    // T2 uses the gateway of T1, which is the one that has faults

	txns  [2]transaction
	links [2][2]link // by gateway and mirror
	gone  bool       // the gateway of T1 has crashed

	term      uint8
	shared    bool // the leader prepares disjoint votes together
	holding   bool // the claim period lasts
	draining  bool
	overtaken [2]bool

	faults  uint8 // left
	late    bool  // a vote has expired, or was still unclaimed when the claim period ended or a drain began
	excused bool  // the history has met Rivals, and is not explored further
}

// Votes explores two transactions over two mirrors without one rule, with the given number of faults
// and switchovers. It returns the shortest violation, if any, and the number of states.
func Votes(without Rule, faults uint8) (*statespace.Violation, int) {
	x := statespace.Explore(voteState{}, func(x *statespace.Space[voteState], s voteState) {
		m := &voteModel{x: x, without: without}
		if s.term == 0 {
			m.setUp(faults)
			return
		}
		for i := range uint8(2) {
			m.clientSteps(s, i)
			m.linkSteps(s, i, 0)
			m.linkSteps(s, i, 1)
		}
		m.leaderSteps(s)
		switch {
		case m.moved:
		case !s.txns[0].ended || !s.txns[1].ended:
			x.Fail("deadlock", "nothing can proceed")
		case s.busy(0) || s.busy(1):
			x.Fail("a vote or a reservation is leaked", "nothing can proceed")
		}
		m.faultSteps(s)
	}, func(s *voteState) string {
		for _, t := range s.txns {
			switch {
			case t.failed && !s.late:
				return "a finish fails although every link has returned in time"
			case t.ended && t.parts[0].committed != t.parts[1].committed && t.direct != split:
				return "a transaction is committed in one mirror only, which direct connections rule out"
			}
		}
		return ""
	})
	return x.Violation, x.Len()
}

type voteModel struct {
	x       *statespace.Space[voteState]
	without Rule
	moved   bool // the state has a successor
}

func (m *voteModel) to(next voteState, text string, numbers ...uint8) {
	m.moved = true
	if next.excused {
		return
	}
	for g := range uint8(2) {
		for k := range uint8(2) {
			if !next.hasPart(g, k) && (g == 1 || !next.gone) { // the delay of such a link changes nothing
				next.links[g][k] = link{true, next.term}
			}
		}
	}
	m.x.To(next, text, numbers...)
}

func (m *voteModel) setUp(faults uint8) {
	for c, objects := range []string{"are disjoint", "conflict in mirror 2", "conflict in both mirrors"} {
		for g, gateways := range []string{"two gateways", "one gateway"} {
			for l, lock := range []string{"exclusive", "shared"} {
				s := voteState{conflicts: [2]bool{c > 1, c > 0}, together: g == 1, shared: l == 1 && c < 2, term: 1, faults: faults}
				m.to(s, "T1 and T2 "+objects+", and use "+gateways+" and the "+lock+" lock")
			}
		}
	}
}

func (s *voteState) gatewayOf(i uint8) uint8 {
	if s.together {
		return 0
	}
	return i
}

// clientsOf returns the transactions of a gateway.
func (s *voteState) clientsOf(g uint8) []transaction {
	if s.together {
		return s.txns[2*g:]
	}
	return s.txns[g : g+1]
}

// hasPart reports whether gateway g or the leader has a vote of g in mirror k.
func (s *voteState) hasPart(g, k uint8) bool {
	return slices.ContainsFunc(s.clientsOf(g), func(t transaction) bool { return t.parts[k].fate != absent || t.parts[k].admitted() })
}

func (s *voteState) reaches(i, k uint8) bool { return s.links[s.gatewayOf(i)][k] == link{true, s.term} }

func (s *voteState) busy(k uint8) bool {
	return s.txns[0].parts[k].admitted() || s.txns[1].parts[k].admitted()
}

// end ends a transaction. The leader learns of that only over the links that work.
func (s *voteState) end(i uint8, failed bool) {
	t := &s.txns[i]
	*t = transaction{parts: t.parts, ended: true, failed: failed, direct: t.direct}
	for k := range uint8(2) {
		t.parts[k].fate = absent
		if s.reaches(i, k) {
			t.parts[k] = part{committed: t.parts[k].committed}
		}
	}
}

func (m *voteModel) clientSteps(s voteState, i uint8) {
	n := s
	t := &n.txns[i]
	if p := &t.parts[0]; m.without == RepeatAtFinish && p.fate == reserved && !t.voted && s.reaches(i, 0) && !s.txns[1-i].parts[0].locked {
		*p = part{fate: open, locked: true}
		m.to(n, "T%d repeats its vote in mirror 1 in advance", i+1)
		return
	}
	switch {
	case t.ended:
	case !t.voted || t.repeating:
		m.vote(s, i, t.at)
	case !t.requested:
		t.requested = true
		m.to(n, "T%d requests its first finish", i+1)
	default:
		m.finish(s, i, t.at)
	}
}

// vote follows servedStorage.Admit and commitQueue.admitLocked.
func (m *voteModel) vote(s voteState, i, k uint8) {
	t, other := &s.txns[i], s.txns[1-i].parts[k]
	p := &t.parts[k]
	passesDrain := p.reservation && m.without != DrainReserved || k == 1 && s.busy(0) && m.without != DrainInOrder
	switch {
	case !s.reaches(i, k):
	case s.draining && !passesDrain:
	case !p.reservation && (s.holding && m.without != ClaimPeriod || other.reservation && m.without != Reserve):
	case other.locked && (!s.shared || s.conflicts[k]):
	case other.committed && s.conflicts[k]:
		s.overtaken[k] = s.overtaken[k] || !p.reservation
		s.end(i, t.repeating)
		m.to(s, "the vote of T%d conflicts in mirror %d", i+1, k+1)
	default:
		s.overtaken[k] = s.overtaken[k] || !p.reservation
		*p = part{fate: open, locked: true}
		if !t.repeating {
			t.at, t.voted = 1-k, k == 1
		} else if m.without != AwaitAgain {
			p.fate = kept // its finish examines the fates again
		}
		t.repeating = false
		m.to(s, "T%d votes in mirror %d", i+1, k+1)
	}
}

// finish follows forwardedTxn.Commit and awaitFate.
func (m *voteModel) finish(s voteState, i, k uint8) {
	t, g := &s.txns[i], s.gatewayOf(i)
	own, here, there := t.parts[k].fate, s.links[g][k], s.links[g][1-k]
	voted, anyLost := false, own == lost
	for _, client := range s.clientsOf(g) {
		f := client.parts[1-k].fate
		voted, anyLost = voted || f != absent, anyLost || f == lost
	}
	voted = voted && (k == 0 || m.without == OnlyLater)
	known := there.up && (there.term >= here.term || m.without == AsNew) || m.without == AwaitFates
	switch {
	case !here.up, own != open && voted && !known:
	case own != open && voted && anyLost && m.without != NoneIfLost:
		s.end(i, true)
		m.to(s, "the gateway refuses the finish of T%d in mirror %d", i+1, k+1)
	case own == reserved || own == lost:
		t.repeating = true
		m.to(s, "the gateway decides to repeat the vote of T%d in mirror %d", i+1, k+1)
	case s.reaches(i, k):
		t.parts[k], t.at = part{committed: true}, 1
		other := &s.txns[1-i].parts[k]
		other.missed = other.fate != absent && s.conflicts[k] && !s.reaches(1-i, k)
		if k == 1 {
			s.end(i, false)
		}
		m.to(s, "T%d is committed in mirror %d", i+1, k+1)
	}
}

func (m *voteModel) linkSteps(s voteState, g, k uint8) {
	switch n, l := s, s.links[g][k]; {
	case l.up && l.term < s.term:
		n.links[g][k] = link{}
		m.to(n, "gateway %d notices that mirror %d has lost its leader", g+1, k+1)
	case !l.up:
		for i := range uint8(2) {
			if p := &n.txns[i].parts[k]; s.gatewayOf(i) == g && p.admitted() && m.without != Expire {
				p.locked, p.reservation, n.late = false, false, true
			}
		}
		if n != s && (s.gone || m.without != AbortUnclaimed) {
			m.to(n, "the votes of gateway %d expire in mirror %d", g+1, k+1)
		}
		if g == 1 || !s.gone {
			m.relink(s, g, k)
		}
	}
}

// relink follows gatewayLink.claimVotesLocked and servedStorage.settleVotesLocked.
func (m *voteModel) relink(s voteState, g, k uint8) {
	s.links[g][k] = link{true, s.term}
	for i := range uint8(2) {
		p := &s.txns[i].parts[k]
		granted := p.reservation || (p.fate != lost || m.without == StaysLost) && !s.draining && (!s.overtaken[k] || m.without == TooLate)
		switch {
		case s.gatewayOf(i) != g:
		case p.fate == absent:
			if m.without != AbortUnclaimed {
				*p = part{committed: p.committed}
			}
		case p.locked:
			p.fate = kept
		case granted && (!p.missed || m.without == VoidIfChanged):
			s.excused = s.excused || m.without != Rivals && s.conflicts[k] && s.txns[1-i].parts[k].admitted()
			*p = part{fate: reserved, reservation: true}
		default:
			t, wasReserved := &s.txns[i], p.fate == reserved
			*p = part{fate: lost}
			if wasReserved && t.repeating && t.at == k && m.without != CancelRepeat {
				s.end(i, true)
			}
		}
	}
	m.to(s, "gateway %d follows mirror %d again, and claims its votes", g+1, k+1)
}

// unclaimed reports whether a vote has neither the lock nor a reservation at the leader.
func (s *voteState) unclaimed() bool {
	for _, t := range s.txns {
		for _, p := range t.parts {
			if p.fate != absent && !p.locked && !p.reservation {
				return true
			}
		}
	}
	return false
}

func (m *voteModel) leaderSteps(s voteState) {
	if n := s; s.holding {
		n.holding, n.late = false, s.late || s.unclaimed()
		m.to(n, "the claim period ends")
	}
	if s.draining && !s.busy(0) && !s.busy(1) {
		s.term++
		s.holding = false
		s.draining = false
		s.overtaken = [2]bool{}
		m.to(s, "the switchover completes")
	}
}

// disconnect records that a fault would end the direct connection to mirror k.
func (t *transaction) disconnect(k uint8) {
	switch {
	case t.parts[k].fate == absent:
	case k == 0 && !t.requested:
		t.direct = aborted
	case k == 1 && (t.requested || t.direct == unharmed):
		t.direct = split
	}
}

// cut ends the link of the first gateway to mirror k.
func (m *voteModel) cut(s *voteState, k uint8) {
	s.links[0][k] = link{}
	clients := s.clientsOf(0)
	for i := range clients {
		clients[i].disconnect(k)
		p := &clients[i].parts[k]
		p.locked = p.locked && m.without != KeepVote
	}
}

func (m *voteModel) faultSteps(s voteState) {
	if s.faults == 0 || !s.busy(0) && !s.busy(1) && !s.unclaimed() {
		return
	}
	s.faults--
	for k := range uint8(2) {
		if n := s; s.reaches(0, k) {
			m.cut(&n, k)
			m.to(n, "the link of gateway 1 to mirror %d is cut", k+1)
		}
	}
	if n := s; !s.gone && !s.together && !s.txns[0].ended {
		m.cut(&n, 0)
		m.cut(&n, 1)
		n.gone = true
		n.end(0, false)
		m.to(n, "gateway 1 crashes")
	}
	if n := s; !s.draining {
		n.draining, n.late = true, s.late || s.unclaimed()
		m.to(n, "a switchover begins")
	}
	s.term++
	s.holding = true
	s.draining = false
	s.overtaken = [2]bool{}
	s.links[1] = [2]link{} // the first gateway covers the links that notice late
	for i := range s.txns {
		for k := range uint8(2) {
			s.txns[i].disconnect(k)
			p := &s.txns[i].parts[k]
			p.locked, p.reservation = false, false
		}
	}
	m.to(s, "the leader crashes")
	s.shared = false
	m.to(s, "the leader crashes, and its successor has only the exclusive lock")
}
