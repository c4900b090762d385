// Package lineartest records concurrent histories of a membership store or a leader lock, and
// provides the sequential specification against which tests check them for linearizability.
//
// The checker, github.com/anishathalye/porcupine, is imported by test files only, so that it never
// becomes a dependency of the module's users.
//
// The specification has no clock. Leases must outlast a history, so that the lock is released only
// by Resign and Free. The conformance suite in package clustertest covers lease expiry.
package lineartest

import (
	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// Method is the name of a method of [cluster.Election], [cluster.Term] or [raidstorage.Register].
type Method string

// The methods that histories call.
const (
	Take          Method = "Take"
	Free          Method = "Free"
	Leader        Method = "Leader"
	Last          Method = "Last"
	Renew         Method = "Renew"
	Confirm       Method = "Confirm"
	Resign        Method = "Resign"
	Load          Method = "Load"
	CompareAndSet Method = "CompareAndSet"
	Reserve       Method = "Reserve"
)

// Input is a call and its arguments.
type Input struct {
	Method      Method
	Term        uint64 // the caller's term, 0 for a store without terms; for Take, the last term
	Host        string // for Take and Free
	Record      Record // for CompareAndSet
	Floor, Step raidstorage.Marks
}

// Record identifies a membership record.
type Record struct {
	Epoch uint64
	ID    string // unique to the call that proposed the record
}

// Outcome classifies the result of a call.
type Outcome string

// The outcomes of a call.
const (
	OK       Outcome = "ok"
	Rejected Outcome = "rejected" // the lock is taken, or the epoch is not the expected one
	Fenced   Outcome = "fenced"   // a later term has begun
	Unknown  Outcome = "unknown"  // the call may have taken effect, or may still do so
)

// Output is the result of a call.
type Output struct {
	Outcome Outcome
	Term    uint64 // from Take, Leader and Last
	Host    string // from Leader and Last
	Record  Record // from Load
	From    raidstorage.Marks
}

// State is the state of a leader lock and its membership store. The zero value is the initial one.
type State struct {
	term   uint64
	host   string // the leader of term
	held   bool
	record Record
	marks  raidstorage.Marks
}

// Step reports whether a call can return out in state s, and returns the next state.
func (s State) Step(in Input, out Output) (bool, State) {
	want, next := s.apply(in)
	return out.Outcome == Unknown || out == want, next
}

// apply executes a call atomically.
func (s State) apply(in Input) (Output, State) {
	switch in.Method {
	case Take:
		if s.held || in.Term != cluster.AnyTerm && in.Term != s.term {
			return Output{Outcome: Rejected}, s
		}
		s.term, s.host, s.held = s.term+1, in.Host, true
		return Output{Outcome: OK, Term: s.term}, s
	case Free:
		s.held = s.held && s.host != in.Host
		return Output{Outcome: OK}, s
	case Leader, Last:
		if in.Method == Leader && !s.held {
			return Output{Outcome: OK}, s
		}
		return Output{Outcome: OK, Term: s.term, Host: s.host}, s
	}
	if in.Term != s.term {
		return Output{Outcome: Fenced}, s
	}
	out := Output{Outcome: OK}
	switch in.Method {
	case Renew:
		if !s.held {
			out.Outcome = Rejected
		}
	case Resign:
		s.held = false
	case Load:
		out.Record = s.record
	case CompareAndSet:
		if in.Record.Epoch != s.record.Epoch+1 {
			return Output{Outcome: Rejected}, s
		}
		s.record = in.Record
	case Reserve:
		out.From = raidstorage.Marks{TID: max(s.marks.TID, in.Floor.TID), OID: max(s.marks.OID, in.Floor.OID)}
		s.marks = raidstorage.Marks{TID: out.From.TID + in.Step.TID, OID: out.From.OID + in.Step.OID}
	}
	return out, s
}
