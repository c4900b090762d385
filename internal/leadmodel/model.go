// Package leadmodel is an explicit-state model of a cluster: several hosts, one of which
// leads, over the same members. It visits every state that a few transactions, restarts, cut
// connections, lapsed leases and lost answers can lead to, and checks in each what is promised.
// Nothing but its test uses it; with one of Rules left out it must find the history that breaks a
// promise.
//
// The model: the seat has one counter of terms, and one record of who is in sync. A host takes
// the seat when nobody has it, leads in that term, and may be deposed without knowing it, or
// stop for ever, between any two steps. Since a member has one session at a time, nothing but
// that session changes its log, and three things are one step here: to vote on all members and
// to send the finish; to read a member's end and to have been told that it may be used; to
// recover a member. The finish reaches each member by itself, however late, and is durable
// later. A member that restarts forgets terms and sessions. The rules of commits that overlap are
// kept; internal/commitmodel shows what they are for.
package leadmodel

import "github.com/zeoraid/raidstorage/internal/statespace"

// Bounds of the arrays that a state is made of.
const (
	maxMembers = 3
	maxHosts   = 3
	maxDepth   = 2
)

// Rules are what may be left out, to see that it is needed.
type Rules struct {
	SameTerm     bool // H1: to take the seat does not begin a new term
	AnyTerm      bool // H2: changes of the record compare its epoch only
	KeepSessions bool // H3: a member does not end the sessions of lower terms
	AnswerEarly  bool // H3: it answers before what they had started is durable
	Obey         bool // H3: it does not refuse lower terms
	NoConfirm    bool // H4: a member is used without asking whether the term is still the last one
	ConfirmOnce  bool // H4: ... or only for the first session with it, not when that was lost
	ConfirmFirst bool // H4: that is asked before the member has answered
	Insist       bool // H6: who resolves does not look who leads
	AckAnyhow    bool // H7: acknowledges before the member that failed has left the record
	AskMost      bool // H9: all members but one are asked whether the term stands
	KeepSeat     bool // H13: who reaches no member goes on to lead
	KeepEpoch    bool // S1: a start does not write the record
	IgnoreStale  bool // S14: reachable stale members do not count toward the quorum
	TrustStale   bool // S14: they are enough even if no member of the record is reachable
	KeepAbsent   bool // S14: clients are served while the record still names an unreachable member
}

// Config is one exploration.
type Config struct {
	Members, Hosts, Quorum, Txns int
	Depth                        int // how many transactions are in flight at most
	// How often these happen at most: a lease lapses, a member restarts, a host gives a
	// connection up, an answer to a change of the record is lost, a host crashes, a client
	// asks for the newest state while nobody knows whether the lease is valid.
	Lapses, Restarts, Cuts, Lost, Crashes, Questions uint8
	// Relayed: members are other servers, which hosts lend. What has been sent to one in a
	// session may be read after that has ended, and holds the commit lock until then.
	Relayed bool
	// CountStale: reachable members outside the record count toward the quorum that a leader
	// needs to drop unreachable ones (S14). Commits still need Quorum members in the record.
	CountStale bool
	Broken     Rules

	// See End: the host that does nothing any more, the one that reaches no member, and the
	// member that is gone, counted from 1; 0: none.
	stopped, apart, gone int
}

// history is a log: the numbers of transactions, four bits each, the oldest lowest.
type history uint32

func (h history) len() (n int) {
	for ; h != 0; h >>= 4 {
		n++
	}
	return n
}

func (h history) at(i int) uint8        { return uint8(h>>(4*i)) & 15 }
func (h history) and(txn uint8) history { return h | history(txn)<<(4*h.len()) }
func (h history) cut(n int) history     { return h & (1<<(4*n) - 1) }
func (h history) has(txn uint8) bool {
	for ; h != 0; h >>= 4 {
		if uint8(h)&15 == txn {
			return true
		}
	}
	return false
}

// begins tells whether other goes on where h ends.
func (h history) begins(other history) bool { return other.cut(h.len()) == h }

// member is a storage, and the host that lends it.
type member struct {
	log    history
	soft   uint8 // how many of the last transactions are not on the disk yet
	newest uint8 // the greatest term that it has been given since it was started
	serves uint8 // the hosts that have a session, as a set: with all rules one at most
	coming uint8 // the transaction that holds the commit lock, and whose finish is on its way
}

type phase uint8

const (
	standing  phase = iota
	resolving       // it opens members, compares them and makes them equal
	serving
)

// session is what a host knows of its session with a member.
type session uint8

const (
	noSession session = iota
	begun             // the member has taken the term
	usable            // and the term was still the last one after that
)

// told is what a host knows of a finish.
type told uint8

const (
	waiting told = iota
	durable
	failed
)

// host is a host while it leads, or believes so.
type host struct {
	phase    phase
	term     uint8
	current  bool  // the record is as it knows it: a change would find the same epoch
	inSync   uint8 // who the record names, as far as it knows
	sessions [maxMembers]session
	ends     [maxMembers]history // while it resolves: how the logs end
	used     uint8               // members that had a session before, for Rules.ConfirmOnce
	shows    history
	queue    [maxDepth]uint8 // the transactions in flight, the oldest first
	told     [maxDepth][maxMembers]told
	doubt    bool  // an outcome is unknown: nothing begins before the members were compared
	asked    bool  // a client waits for the newest state
	stands   uint8 // members that have said since then that the term stands
	least    uint8 // how much was acknowledged when it asked
}

// change is one of the record that was given up on, and may still come.
type change struct {
	pending bool
	current bool // it would find the epoch that it compares
	term    uint8
	inSync  uint8
}

// state is comparable: it is the key of the set of states that were seen.
type state struct {
	members [maxMembers]member
	hosts   [maxHosts]host
	term    uint8 // the last one
	leader  uint8 // who has the seat, counted from 1; 0: nobody
	inSync  uint8 // the record
	late    change
	next    uint8   // transaction
	history history // acknowledged or shown
	broken  fault
	opened  bool // somebody has opened a member
	// What may still happen, see Config.
	lapses, restarts, cuts, lost, crashes, questions uint8
}

// fault is a promise that a step has broken.
type fault uint8

const (
	nothing fault = iota
	forked
	stale
)

// visitor takes a state that follows, and how; see statespace.Space.To.
type visitor func(next state, text string, numbers ...uint8)

// Explore visits all states until one breaks a promise.
func Explore(c Config) *statespace.Space[state] {
	start := state{inSync: 1<<c.Members - 1, next: 1, lapses: c.Lapses, restarts: c.Restarts, cuts: c.Cuts, lost: c.Lost,
		crashes: c.Crashes, questions: c.Questions}
	return statespace.Explore(start, func(x *statespace.Space[state], s state) { c.steps(s, x.To) }, c.breaks)
}

// breaks says which promise s breaks, if any.
func (c *Config) breaks(s *state) string {
	switch s.broken {
	case forked:
		return "the visible history contradicts an earlier one"
	case stale:
		return "a reply is older than its request"
	}
	for b := range c.Members {
		m := &s.members[b]
		if has(s.inSync, b) && (!s.history.begins(m.log) || m.log.len()-int(m.soft) < s.history.len()) {
			return "an in-sync backend lacks a visible transaction"
		}
	}
	for f := range c.Hosts {
		h := &s.hosts[f]
		if h.phase == serving && h.term == s.term && h.shows.len() < s.history.len() {
			return "the latest leader lacks a visible transaction"
		}
	}
	return ""
}

func has(set uint8, i int) bool { return set&(1<<i) != 0 }

// show notes what clients see.
func (s *state) show(h history) {
	switch {
	case s.history.begins(h):
		s.history = h
	case !h.begins(s.history):
		s.broken = forked
	}
}
