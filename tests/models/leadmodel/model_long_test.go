//go:build long

package leadmodel

import (
	"math/rand/v2"
	"strings"
	"testing"
)

// TestEachLivenessRuleIsNeeded omits the rules that are needed for liveness but not for safety.
func TestEachLivenessRuleIsNeeded(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cfg    Config
		broken Rules
		end    End
	}{
		"a fenced leader keeps retrying, and cannot replace a lost leader": {common, Rules{Insist: true}, End{Leader: true}},
		"a leader that reaches no backend keeps the leader lock":           {common, Rules{KeepSeat: true}, End{Apart: true}},
		"a stale backend does not count toward the quorum":                 {twoOfThree, Rules{IgnoreStale: true}, End{Leader: true, Member: true}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := c.cfg
			cfg.Broken = c.broken
			x := Explore(cfg)
			if x.Violation != nil {
				t.Fatal(x.Violation)
			}
			_, steps := Stuck(x, cfg, c.end, 97, rand.New(rand.NewPCG(1, 2)))
			if steps == nil {
				t.Fatal("commits always resume, although the rule is omitted")
			}
			t.Log(strings.Join(steps, "\n"))
		})
	}
}

// TestTermsAloneEnsureSafety shows that safety does not depend on two rules. A start writes the record only
// for membership stores without terms. Backends reject lower terms only so that a fenced leader
// cannot keep closing its successor's sessions.
func TestTermsAloneEnsureSafety(t *testing.T) {
	t.Parallel()
	for _, broken := range []Rules{{KeepEpoch: true}, {Obey: true}} {
		c := common
		c.Broken = broken
		if x := Explore(c); x.Violation != nil {
			t.Errorf("%+v: %v", broken, x.Violation)
		}
	}
}
