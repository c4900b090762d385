package gatewaymodel

import "github.com/zeoraid/raidstorage/tests/models/statespace"

// phase is the state of the forwarded transaction T at its gateway.
type phase uint8

const (
	staged phase = iota
	voted
	finishing
	unvoted // the client awaits its finish, and the vote must be repeated
	acknowledged
	disconnected
)

// attempt is the state of one transmission of T at a leader.
type attempt struct {
	locked    bool // it has voted
	requested bool // the request to finish is on its way
	running   bool // the finish has begun
}

// commitState is a client that commits T through a gateway, and a second client whose transaction U
// has the same contents.
type commitState struct {
	phase       phase
	votedMerged bool // the reply to the first vote listed the object as merged
	merged      bool // the latest vote has merged T with an earlier transaction
	faults      uint8
	mayFail     bool // a leader has crashed, or the vote has expired

	linked, sameLeader bool
	current, old       attempt // on the latest link, and on an earlier one that was not fenced
	announcing         bool    // the tid is on the feed
	announced          bool    // the gateway has it
	done               bool    // the latest finish that the gateway requested was committed

	commits uint8 // of T
	twin    bool  // U was committed
	packed  bool  // a pack has removed both from the log
}

// Commits explores a forwarded commit without one rule, with the given number of faults. It returns
// the shortest violation, if any, and the number of states.
func Commits(without Rule, faults uint8) (*statespace.Violation, int) {
	onlySafety := without != AllRules && without != AwaitReceipt // the other rules prevent worse than a failed finish
	x := statespace.Explore(commitState{
		linked:     true,
		sameLeader: true,
		faults:     faults,
		mayFail:    onlySafety,
	}, func(x *statespace.Space[commitState], s commitState) {
		s.leaderSteps(x)
		s.faultSteps(x, without)
		s.gatewaySteps(x, without)
	}, func(s *commitState) string {
		switch {
		case s.commits > 1:
			return "T is committed twice"
		case s.phase == acknowledged && s.commits == 0:
			return "T is acknowledged and lost"
		case s.phase == acknowledged && s.merged && !s.votedMerged:
			return "the client caches data that was never committed"
		case s.phase == disconnected && !s.mayFail:
			return "the finish fails although there were only resets and switchovers"
		}
		return ""
	})
	return x.Violation, x.Len()
}

func (s commitState) lockFree() bool { return !s.current.locked && !s.old.locked }

func (s commitState) leaderSteps(x *statespace.Space[commitState]) {
	if n := s; !s.twin && s.lockFree() {
		n.twin = true
		x.To(n, "U is committed")
	}
	if n := s; s.current.requested && s.current.locked {
		n.current, n.announcing = attempt{locked: true, running: true}, s.linked
		x.To(n, "the leader announces the tid and begins to finish T")
	}
	if n := s; s.current.running {
		n.current, n.done = attempt{}, true
		n.commits++
		x.To(n, "T is committed")
	}
	if n := s; s.old.requested || s.old.running {
		n.old = attempt{}
		n.commits++
		x.To(n, "a delayed finish of an earlier link commits T")
	}
	if n := s; !s.linked && s.current.locked && !s.current.running {
		n.current, n.mayFail = attempt{}, true
		x.To(n, "the kept vote of T expires")
	}
}

func (s commitState) faultSteps(x *statespace.Space[commitState], without Rule) {
	if s.faults == 0 {
		return
	}
	s.faults--
	if n := s; !s.linked {
		n.packed = true
		x.To(n, "a pack removes the latest transactions")
	}
	s.linked, s.announcing = false, false
	x.To(s, "the link is cut")
	drained, lacksOutcome := s.lockFree(), s.phase == finishing && s.done
	s.sameLeader, s.current, s.old = false, attempt{}, attempt{}
	if drained && (!lacksOutcome || without == AwaitReceipt) {
		x.To(s, "the leader steps down")
	}
	s.mayFail = true
	x.To(s, "another host takes over")
}

func (s commitState) gatewaySteps(x *statespace.Space[commitState], without Rule) {
	n := s
	switch {
	case !s.linked:
		s.relink(x, without)
	case s.announcing:
		n.announcing, n.announced = false, true
		x.To(n, "the gateway receives the tid")
	case s.phase == finishing && s.done:
		n.phase = acknowledged
		x.To(n, "the gateway relays T as the reply")
	case s.phase == voted && !s.current.locked:
		n.phase = unvoted
		x.To(n, "the client requests the finish, but the vote was lost")
	case s.phase == voted:
		n.phase = finishing
		n.current.requested = true
		n.announced = false
		n.done = false
		x.To(n, "the gateway requests the finish")
	case (s.phase == staged || s.phase == unvoted) && s.lockFree():
		n.phase, n.current.locked, n.merged = voted, true, s.twin || s.commits > 0
		if s.phase == staged {
			n.votedMerged = n.merged
		} else if n.merged && !s.votedMerged && without != SameAnswer {
			n.phase, n.current.locked = disconnected, false
		}
		x.To(n, "the gateway sends the vote")
	}
}

// relink follows the leader again, and decides the outcome of a finish.
func (s commitState) relink(x *statespace.Space[commitState], without Rule) {
	n := s
	n.linked = true
	n.sameLeader = true
	n.current = attempt{}
	n.packed = false
	switch {
	case without == FenceLink && (s.current.requested || s.current.running):
		n.old = s.current
	case s.current.running:
		return // the leader waits for it
	default:
		n.current.locked = s.current.locked // the new link claims the vote (rule W12)
	}
	listed := s.done && !s.packed
	resembles := listed || s.twin && !s.packed
	switch {
	case s.phase != finishing:
	case s.sameLeader && s.done, s.announced && listed, without == ProveByTID && resembles:
		n.phase = acknowledged
	case s.sameLeader:
		n.phase = voted // the gateway requests the finish again, or finds the vote lost
	case s.packed && without != PackedEvidence, !s.announced && resembles && without != NoAnnouncement:
		n.phase = disconnected
	default:
		n.phase = unvoted
	}
	x.To(n, "the gateway follows the leader again")
}
