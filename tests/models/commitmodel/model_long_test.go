//go:build long

package commitmodel

import (
	"testing"
)

// TestEachRuleIsNeeded omits each rule in turn, and expects a violation.
func TestEachRuleIsNeeded(t *testing.T) {
	t.Parallel()
	two := Config{Members: 2, Quorum: 1, Txns: 3, Depth: 2, MemberCrashes: 1, FrontCrashes: 1, Faults: 1, RegisterFaults: 1}
	three := Config{Members: 3, Quorum: 2, Txns: 3, Depth: 2, Faults: 2, RegisterFaults: 1}
	prepared := Config{Members: 2, Quorum: 1, Txns: 2, Depth: 2, Prepared: true, Faults: 2}
	for name, c := range map[string]struct {
		cfg    Config
		broken Rules
		want   string
	}{
		"acknowledged at W, one pending":          {two, Rules{AckAtQuorum: true}, "P1: an in-sync backend lacks a visible transaction"},
		"acknowledged before an earlier one":      {two, Rules{AckAnyOrder: true}, "a visible transaction voted on a different state"},
		"commits go on after an unknown outcome":  {two, Rules{StartInDoubt: true}, "P3: the logs of in-sync backends diverge"},
		"dropped for one, counted for the next":   {three, Rules{CountDropped: true}, "acknowledged with fewer than W backends in sync"},
		"one trailing transaction assumed":        {two, Rules{RollLastOnly: true}, "P3: the logs of in-sync backends diverge"},
		"resolved while members still work":       {three, Rules{ResolveEarly: true}, "P1: an in-sync backend lacks a visible transaction"},
		"a member joins while some are in flight": {two, Rules{JoinUndrained: true}, "P3: the logs of in-sync backends diverge"},
		"a later one durable without the earlier": {two, Rules{DurableAnyhow: true}, "P3: the logs of in-sync backends diverge"},
		"shown when one member has it":            {two, Rules{ShowEarly: true}, "P1: an in-sync backend lacks a visible transaction"},
		"checked against what is acknowledged":    {two, Rules{VoteBesideTail: true}, "a visible transaction voted on a different state"},

		"finished without its predecessor":  {prepared, Rules{FinishOnAnyTail: true}, "P3: the logs of in-sync backends diverge"},
		"finished by an abandoned call":     {prepared, Rules{FinishAbandoned: true}, "P3: the logs of in-sync backends diverge"},
		"resolved without the commit locks": {prepared, Rules{ResolveUnlocked: true}, "P3: the logs of in-sync backends diverge"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := c.cfg
			if _, violation := Explore(cfg); violation != nil {
				t.Fatalf("with all rules: %s", violation.What)
			}
			cfg.Broken = c.broken
			states, violation := Explore(cfg)
			if violation == nil {
				t.Fatalf("%d states, and nothing is wrong", states)
			}
			t.Log(violation)
			if violation.What != c.want {
				t.Errorf("got %q, want %q", violation.What, c.want)
			}
		})
	}
}
