// Package commitmodel is an explicit-state model of a mirror's pipelined commits (rules C, L and A
// in docs/develop/rules.md). It visits every state that a few transactions, backends, crashes and lost
// replies can lead to, and checks the guarantees in each. Only its tests use it. With any one rule
// left out, it must find a history that violates a guarantee.
//
// Transactions are numbered in the order of their votes. A backend's log is what it has appended,
// and a prefix of that is durable. A vote sees the whole log. A finish starts on all backends in
// one step, because a crash between two of them leaves a state that a crash after the step can
// leave too, by losing the end of a log. Each backend then makes the transaction durable, or fails.
// A failed backend gets no more requests until a resolution or a join reopens it, with any prefix
// of its log that includes the durable part. The membership store may refuse an update, or apply it
// without replying, at once or at any time until the next resolution.
//
// That describes serial transactions. prepared.go adds those on which each backend votes by itself.
package commitmodel

import "github.com/zeoraid/raidstorage/tests/models/statespace"

// Bounds of the arrays in a state.
const (
	maxMembers = 3
	maxTxns    = 4
)

// Rules selects rules to leave out, to show that they are needed.
type Rules struct {
	AckAtQuorum    bool // L2: acknowledges while an in-sync backend is pending
	AckAnyOrder    bool // L2: acknowledges before earlier transactions
	StartInDoubt   bool // L3: continues after an unknown outcome
	CountDropped   bool // L4: counts backends that were removed for an earlier transaction
	RollLastOnly   bool // L5: assumes at most one trailing transaction
	ResolveEarly   bool // L6: resolves while finishes are pending
	JoinUndrained  bool // L6: joins while transactions are in flight
	DurableAnyhow  bool // L1: a transaction becomes durable without an earlier one
	ShowEarly      bool // L2: shows what only one backend has made durable
	VoteBesideTail bool // L7: votes against the visible state, not the end of the log

	FinishOnAnyTail bool // A8: finishes a prepared transaction without its predecessor
	FinishAbandoned bool // A8: finishes a prepared transaction that the server no longer awaits
	ResolveUnlocked bool // S1: compares the tails without the backends' commit locks
}

// Config describes an exploration.
type Config struct {
	Members, Quorum, Txns, Depth int
	// Prepared lets each transaction be either prepared or serial.
	Prepared bool
	// The maximum number of each kind of fault.
	MemberCrashes, FrontCrashes, Faults, RegisterFaults int
	Broken                                              Rules
}

type txnState uint8

const (
	notStarted txnState = iota
	voted               // holds the commit slot
	inFlight            // its finish has started
	acked
	refused // the client was told that it did not commit
	unknown
)

// txnLog is a list of transaction numbers, padded with zeros.
type txnLog [maxTxns]uint8

func (l *txnLog) len() (n uint8) {
	for n < maxTxns && l[n] != 0 {
		n++
	}
	return n
}

func (l *txnLog) tail() uint8 {
	if n := l.len(); n > 0 {
		return l[n-1]
	}
	return 0
}

func (l *txnLog) index(t uint8) int {
	for i, x := range l {
		if x == t {
			return i
		}
	}
	return -1
}

func (l txnLog) cut(n uint8) txnLog {
	for i := n; i < maxTxns; i++ {
		l[i] = 0
	}
	return l
}

// backend is a backend's disk and connection.
type backend struct {
	log     txnLog
	durable uint8 // the length of the durable prefix
	dead    bool  // the server has abandoned the connection
	suspect bool  // the connection works, but gets only transactions that voted or were prepared on it
}

func (m *backend) abandon() { m.dead, m.suspect = true, false }

// state must be comparable, because it is a map key.
type state struct {
	m        [maxMembers]backend
	workers  [maxMembers]worker
	prepared uint8 // the number of prepared transactions that have no place in the log yet
	// The in-sync set: as stored, as a delayed update would store it, and as the server believes
	// it.
	stored, delayed, believed                            uint8
	pending                                              bool // the delayed update may still arrive
	inDoubt                                              bool // an outcome is unknown (rule C6)
	txn                                                  [maxTxns + 1]txnState
	base                                                 [maxTxns + 1]uint8 // the predecessor that each vote saw
	queue                                                txnLog             // in flight, oldest first
	next                                                 uint8
	history                                              txnLog // the visible transactions, in order
	memberCrashes, serverCrashes, faults, registerFaults uint8
}

type explorer struct {
	cfg Config
	*statespace.Space[state]
}

// Explore visits all states until one violates a guarantee. It returns the number of states, and
// the violation with the shortest history, or nil.
func Explore(cfg Config) (states int, _ *statespace.Violation) {
	s := state{next: 1, stored: 1<<cfg.Members - 1}
	s.believed = s.stored
	x := statespace.Explore(s,
		func(x *statespace.Space[state], s state) { (&explorer{cfg, x}).steps(s) },
		func(s *state) string { return cfg.violation(s) })
	return x.Len(), x.Violation
}

// violation returns the invariant that s violates, or "".
func (c *Config) violation(s *state) string {
	for i := range s.history.len() {
		t := s.history[i]
		var before uint8
		if i > 0 {
			before = s.history[i-1]
		}
		if s.base[t] != before {
			return "a visible transaction voted on a different state"
		}
		if s.txn[t] == refused {
			return "a refused transaction became visible"
		}
	}
	for i := range c.Members {
		m := &s.m[i]
		if s.stored&(1<<i) == 0 {
			continue
		}
		for k := range s.history.len() {
			if k >= m.durable || m.log[k] != s.history[k] {
				return "P1: an in-sync backend lacks a visible transaction"
			}
		}
		for j := range i { // rule P3
			o := &s.m[j]
			if s.stored&(1<<j) == 0 {
				continue
			}
			for k := range min(m.log.len(), o.log.len()) {
				if m.log[k] != o.log[k] {
					return "P3: the logs of in-sync backends diverge"
				}
			}
		}
	}
	return ""
}
