package verify

import (
	"slices"
	"strings"
	"testing"
)

// mirrorWithCopies has the unconfirmed backends u1 and u2.
type mirrorWithCopies struct{ Mirror }

func (mirrorWithCopies) Membership() Membership { return Membership{Unconfirmed: []string{"u1", "u2"}} }

type namedVoter struct {
	Replica
	name string
}

func (v namedVoter) Name() string { return v.name }

func TestUnconfirmedCopiesDecideNoVote(t *testing.T) {
	v := &verification{Verifier: &Verifier{mirror: mirrorWithCopies{}}}
	for _, c := range []struct {
		name, winners, losers string
		isVoid                bool
	}{
		{"they outvote their source", "u1 u2", "a", true},
		{"one breaks a tie", "a u1", "b", true},
		{"they only outvote each other", "u1", "u2", true},
		{"the others have a majority", "a b u1", "c", false},
		{"one is outvoted", "a u1", "u2", false},
		{"all agree", "u1 u2", "", false},
		{"all are confirmed", "a", "b", false},
	} {
		winners := strings.Fields(c.winners)
		outcome := func(name string) (Replica, bool) { return namedVoter{name: name}, slices.Contains(winners, name) }
		if got := restsOnUnconfirmed(v, slices.Concat(winners, strings.Fields(c.losers)), outcome); got != c.isVoid {
			t.Errorf("%s: the vote is void: %t", c.name, got)
		}
	}
}
