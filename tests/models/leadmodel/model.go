// Package leadmodel is an explicit-state model of a cluster: several hosts, one of which leads,
// with the same backends (rules H in docs/develop/rules.md). It visits every state that a few transactions,
// restarts, broken connections, expired leases and lost replies can lead to, and checks the
// guarantees in each. Only its tests use it. With one of [Rules] left out, it must find a history
// that violates a guarantee.
//
// The election service has one term counter and one membership record. A host acquires the free
// leader lock and leads in a new term. Between any two steps, it may be fenced without knowing it,
// or stop forever. A backend has one session at a time and only that session changes its log, so
// each of these is a single step: voting on all backends and sending the finish; learning that a
// session is usable and reading the end of the log; and recovering a backend. A finish reaches each
// backend separately, however late, and becomes durable later still. A backend that restarts
// forgets its term and its sessions. The rules of pipelined commits are assumed;
// tests/models/commitmodel shows why they are needed.
package leadmodel

import "github.com/zeoraid/raidstorage/tests/models/statespace"

// Bounds of the arrays in a state.
const (
	maxMembers = 3
	maxHosts   = 3
	maxDepth   = 2
)

// Rules selects rules to leave out, to show that they are needed.
type Rules struct {
	SameTerm      bool // H1: acquiring the lock does not start a new term
	AnyTerm       bool // H2: updates of the record compare only the epoch
	KeepSessions  bool // H3: a backend keeps the sessions of lower terms
	AnswerEarly   bool // H3: a backend replies before their pending work is durable
	Obey          bool // H3: a backend accepts lower terms
	NoConfirm     bool // H4: a session is used without confirming the term
	ConfirmOnce   bool // H4: the term is not confirmed after a reconnection
	ConfirmFirst  bool // H4: the term is confirmed before the backend has replied
	Insist        bool // H6: a host does not check for a new leader while it resolves
	AckAnyhow     bool // H7: acknowledges before a failed backend has left the record
	AskMost       bool // H9: all backends but one confirm the term
	AskAnyMirror  bool // H9: the backends of another mirror may confirm the term
	AskAllMirrors bool // H9: they must confirm it too
	KeepSeat      bool // H13: a leader that reaches no backend keeps the lock
	KeepEpoch     bool // S1: a start does not write the record
	IgnoreStale   bool // S14: reachable stale backends do not count toward the quorum
	TrustStale    bool // S14: stale backends suffice without any in-sync one
	KeepAbsent    bool // S14: clients are served while the record lists an unreachable backend
}

// Config describes an exploration.
type Config struct {
	Members, Hosts, Quorum, Txns int
	Depth                        int // the maximum number of transactions in flight
	// The maximum number of each event: a lease expires, a backend restarts, a host abandons a
	// connection, the reply to an update of the record is lost, a host crashes, and a client
	// requests the latest state while the lease may have expired.
	Lapses, Restarts, Cuts, Lost, Crashes, Questions uint8
	// Relayed makes the backends other servers, which hosts export. Such a server may read a
	// request after its session has ended, and the transaction holds the commit lock until then.
	Relayed bool
	// CountStale makes reachable stale backends count toward the quorum that a leader needs to
	// remove unreachable ones (rule S14). Commits still need Quorum backends in sync.
	CountStale bool
	// Neighbor adds the mirror of another site, of which only the term at its backends is modeled. It may
	// lose them, and an operator may take it out of the configuration of any leader.
	Neighbor bool
	Broken   Rules

	// The permanent faults of an End: the host that has stopped, the host that reaches no backend,
	// and the backend that is gone. They count from 1, and 0 means none.
	stopped, isolated, gone int
}

// history is a log of transaction numbers, four bits each, with the oldest in the lowest bits.
type history uint32

func (h history) len() (n int) {
	for ; h != 0; h >>= 4 {
		n++
	}
	return n
}

func (h history) at(i int) uint8           { return uint8(h>>(4*i)) & 15 }
func (h history) append(txn uint8) history { return h | history(txn)<<(4*h.len()) }
func (h history) cut(n int) history        { return h & (1<<(4*n) - 1) }
func (h history) has(txn uint8) bool {
	for ; h != 0; h >>= 4 {
		if uint8(h)&15 == txn {
			return true
		}
	}
	return false
}

// isPrefixOf reports whether other starts with h.
func (h history) isPrefixOf(other history) bool { return other.cut(h.len()) == h }

// backend is a storage and the host that exports it.
type backend struct {
	log       history
	unsynced  uint8 // the number of trailing transactions that are not durable yet
	newest    uint8 // the highest term that it has seen since it started
	sessions  uint8 // the set of hosts with a session; at most one if all rules hold
	inTransit uint8 // the transaction that holds the commit lock and whose finish is in transit
}

type phase uint8

const (
	standby   phase = iota
	resolving       // the host opens, compares and reconciles the backends
	serving
)

// session is what a host knows of its session with a backend.
type session uint8

const (
	noSession session = iota
	begun             // the backend has accepted the term
	usable            // and the term was confirmed afterwards
)

// reply is what a host knows of a finish.
type reply uint8

const (
	waiting reply = iota
	durable
	failed
)

// host is the state of a host that leads, or believes that it does.
type host struct {
	phase     phase
	term      uint8
	current   bool  // it knows the current epoch of the record
	inSync    uint8 // the in-sync set as the host knows it
	sessions  [maxMembers]session
	logs      [maxMembers]history // the backends' logs, while it resolves
	used      uint8               // backends that had a session before, for Rules.ConfirmOnce
	visible   history
	queue     [maxDepth]uint8 // the transactions in flight, oldest first
	replies   [maxDepth][maxMembers]reply
	inDoubt   bool  // an outcome is unknown, so the logs must be compared first
	asked     bool  // a client waits for the latest state
	confirmed uint8 // backends that have confirmed the term since the request
	least     uint8 // the length of the visible history at the request
}

// update is an abandoned update of the record, which may still arrive.
type update struct {
	pending bool
	current bool // the epoch that it compares is still current
	term    uint8
	inSync  uint8
}

// state must be comparable, because it is a map key.
type state struct {
	backends [maxMembers]backend
	hosts    [maxHosts]host
	term     uint8 // the latest term
	leader   uint8 // the holder of the lock, counting from 1; 0 if it is free
	inSync   uint8 // the membership record
	delayed  update
	next     uint8   // the number of the next transaction
	history  history // the visible transactions
	broken   fault
	neighbor uint8 // the term that the neighbor's backends confirm, or lostNeighbor
	opened   bool  // some host has opened a backend
	// The remaining number of each event; see Config.
	lapses, restarts, cuts, lost, crashes, questions uint8
}

// lostNeighbor is higher than all terms.
const lostNeighbor = 255

// fault is a guarantee that a step has violated.
type fault uint8

const (
	noFault fault = iota
	forked
	stale
	refused
)

// visitor receives a successor state and a description of the step; see statespace.Space.To.
type visitor func(next state, text string, numbers ...uint8)

// Explore visits all states until one violates a guarantee.
func Explore(c Config) *statespace.Space[state] {
	start := state{inSync: 1<<c.Members - 1, next: 1, lapses: c.Lapses, restarts: c.Restarts, cuts: c.Cuts, lost: c.Lost,
		crashes: c.Crashes, questions: c.Questions}
	return statespace.Explore(start, func(x *statespace.Space[state], s state) { c.steps(s, x.To) }, c.violation)
}

// violation returns the guarantee that s violates, or "".
func (c *Config) violation(s *state) string {
	switch s.broken {
	case forked:
		return "the visible history contradicts an earlier one"
	case stale:
		return "a reply is older than its request"
	case refused:
		return "the latest leader refuses a client of an intact mirror"
	}
	for b := range c.Members {
		m := &s.backends[b]
		if has(s.inSync, b) && (!s.history.isPrefixOf(m.log) || m.log.len()-int(m.unsynced) < s.history.len()) {
			return "an in-sync backend lacks a visible transaction"
		}
	}
	for f := range c.Hosts {
		h := &s.hosts[f]
		if h.phase == serving && h.term == s.term && h.visible.len() < s.history.len() {
			return "the latest leader lacks a visible transaction"
		}
	}
	return ""
}

func has(set uint8, i int) bool { return set&(1<<i) != 0 }

// show records that clients have seen h.
func (s *state) show(h history) {
	switch {
	case s.history.isPrefixOf(h):
		s.history = h
	case !h.isPrefixOf(s.history):
		s.broken = forked
	}
}
