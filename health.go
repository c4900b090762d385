package raidstorage

import "fmt"

// State is the health of one backend. Each constant describes what is known in that state,
// and how a backend leaves it.
type State int

const (
	// StateFailed means that the backend is not in the in-sync set, and may lack
	// acknowledged transactions. It leaves this state through a resync or [Mirror.Disable].
	StateFailed State = iota
	// StateInSync means that the backend holds every acknowledged transaction, takes part in
	// every commit and serves reads. It leaves this state through a fault or
	// [Mirror.Disable].
	StateInSync
	// StateSuspect means that the membership record still lists the backend as in sync, but
	// a call failed, so it receives no requests. It leaves this state when the record is
	// updated, or when it has been reopened and found complete.
	StateSuspect
	// StateRecovering means that a resync is copying missing transactions to the backend. It
	// leaves this state by joining the in-sync set, or through a failure or
	// [Mirror.Disable].
	StateRecovering
	// StateDisabled means that an operator took the backend out of service. Only
	// [Mirror.Recover] brings it back.
	StateDisabled
	// StateFollowing means that an asynchronous backend holds a prefix of the log and is
	// receiving the rest. It leaves this state through a fault, a resync that promotes it,
	// or [Mirror.Disable].
	StateFollowing
	// StateStandby means that the backend is an idle spare. It leaves this state through a
	// resync in which it replaces another backend, or through [Mirror.Disable].
	StateStandby
)

var stateNames = [...]string{"failed", "in sync", "suspect", "recovering", "disabled", "following", "standby"}

// String returns the name of the state, as shown in logs and by tools.
func (s State) String() string {
	if s < 0 || int(s) >= len(stateNames) {
		return fmt.Sprintf("State(%d)", int(s))
	}
	return stateNames[s]
}

// MarshalText encodes the state as its name.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// healthEvent is something that happened to a backend.
type healthEvent int

const (
	eventFault           healthEvent = iota // a call failed, or its answer contradicts the others
	eventDropped                            // the record does not name it any more, or its role ends
	eventConfirmed                          // under its commit lock it was found complete, and the record names it
	eventRecoveryStarted                    // a recovery begins
	eventRecoveryEnded                      // a recovery failed or was cancelled
	eventDisabled                           // an operator took it out of the record
	eventFollows                            // it is asynchronous, and its log is a beginning of the others'
	eventStandsBy                           // it is a spare
)

// on returns the state after event, and whether the event means anything in s.
// It is pure: the mirror carries out what follows from it.
func (s State) on(event healthEvent) (State, bool) {
	switch event {
	case eventFault:
		switch s {
		case StateInSync:
			return StateSuspect, true
		case StateFollowing:
			return StateFailed, true
		}
		// A recovery that meets a fault ends by itself; the others are out already.
	case eventDropped:
		switch s {
		case StateInSync, StateSuspect, StateFollowing, StateStandby:
			return StateFailed, true
		}
	case eventConfirmed:
		if s != StateDisabled {
			return StateInSync, s != StateInSync
		}
	case eventRecoveryStarted:
		switch s {
		case StateFailed, StateDisabled, StateFollowing, StateStandby:
			return StateRecovering, true
		}
	case eventRecoveryEnded:
		if s == StateRecovering {
			return StateFailed, true
		}
	case eventDisabled:
		return StateDisabled, s != StateDisabled
	case eventFollows:
		if s != StateDisabled && s != StateRecovering {
			return StateFollowing, s != StateFollowing
		}
	case eventStandsBy:
		if s != StateRecovering {
			return StateStandby, s != StateStandby
		}
	}
	return s, false
}

// Condition is the health of a mirror as a whole, in RAID terms.
type Condition int

const (
	// Optimal means that every full backend is in sync.
	Optimal Condition = iota
	// Recovering means that commits continue and a resync is in progress.
	Recovering
	// Degraded means that commits continue with fewer replicas than configured.
	Degraded
	// Failed means that fewer than WriteQuorum backends are in sync, or that commits had to
	// be stopped.
	Failed
)

var conditionNames = [...]string{"optimal", "recovering", "degraded", "failed"}

// String returns the name of the condition, as shown in logs and by tools.
func (c Condition) String() string {
	if c < 0 || int(c) >= len(conditionNames) {
		return fmt.Sprintf("Condition(%d)", int(c))
	}
	return conditionNames[c]
}

// MarshalText encodes the condition as its name.
func (c Condition) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// condition counts the states of the full backends against the quorum.
func condition(states []State, quorum int, stopped bool) Condition {
	var inSync, recovering int
	for _, s := range states {
		switch s {
		case StateInSync:
			inSync++
		case StateRecovering:
			recovering++
		}
	}
	switch {
	case stopped || inSync < quorum:
		return Failed
	case inSync == len(states):
		return Optimal
	case recovering > 0:
		return Recovering
	}
	return Degraded
}
