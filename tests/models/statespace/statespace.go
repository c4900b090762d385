// Package statespace visits every reachable state of a small model, and finds the shortest history
// that violates an invariant. The models are tests/models/commitmodel and tests/models/leadmodel.
package statespace

import (
	"fmt"
	"slices"
	"strings"
)

// Violation is a violated invariant and the steps that lead to it.
type Violation struct {
	What  string
	Steps []string
}

// String returns the invariant and the steps, one per line.
func (v *Violation) String() string { return v.What + ":\n" + strings.Join(v.Steps, "\n") }

// Space holds the visited states.
type Space[S comparable] struct {
	Violation *Violation // the violation with the shortest history, or nil

	all  []node[S]
	seen map[S]struct{}
	at   int // the index of the state being expanded
}

// node is a state and the step that first reached it.
type node[S comparable] struct {
	state   S
	from    int // the index of the predecessor; -1 for the initial state
	text    string
	numbers [3]uint8
}

// Explore visits all states, breadth first, until an invariant is violated. steps calls [Space.To]
// for each successor of a state, or [Space.Fail]. breaks returns the invariant that a state
// violates, or "".
func Explore[S comparable](start S, steps func(*Space[S], S), breaks func(*S) string) *Space[S] {
	x := &Space[S]{all: []node[S]{{state: start, from: -1}}, seen: map[S]struct{}{start: {}}}
	for checked := 0; x.at < len(x.all) && x.Violation == nil; x.at++ {
		steps(x, x.all[x.at].state)
		for ; checked < len(x.all) && x.Violation == nil; checked++ {
			if what := breaks(&x.all[checked].state); what != "" {
				x.Violation = &Violation{what, x.Path(checked)}
			}
		}
	}
	return x
}

// To adds a successor of the state being expanded. text describes the step. It may be a format for
// up to three numbers, which is evaluated only if the step is reported.
func (x *Space[S]) To(next S, text string, numbers ...uint8) {
	if _, ok := x.seen[next]; ok {
		return
	}
	x.seen[next] = struct{}{}
	f := node[S]{state: next, from: x.at, text: text}
	copy(f.numbers[:], numbers)
	x.all = append(x.all, f)
}

// Fail records that a step from the state being expanded violates an invariant.
func (x *Space[S]) Fail(what, step string) {
	if x.Violation == nil {
		x.Violation = &Violation{what, append(x.Path(x.at), step)}
	}
}

// Len returns the number of states.
func (x *Space[S]) Len() int { return len(x.all) }

// State returns the i-th state, in the order of discovery.
func (x *Space[S]) State(i int) S { return x.all[i].state }

// Path returns the steps that lead to the i-th state.
func (x *Space[S]) Path(i int) (steps []string) {
	for ; x.all[i].from >= 0; i = x.all[i].from {
		f := &x.all[i]
		var numbers []any
		for _, n := range f.numbers[:strings.Count(f.text, "%")] {
			numbers = append(numbers, n)
		}
		steps = append(steps, fmt.Sprintf(f.text, numbers...))
	}
	slices.Reverse(steps)
	return steps
}
