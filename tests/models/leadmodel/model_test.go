package leadmodel

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
)

// quick is explored by default, in about a second.
var quick = []Config{common, twoOfThree, twoSites}

// full is explored with RAIDSTORAGE_MODEL=full, in about ten seconds. The configurations of
// RAIDSTORAGE_MODEL=large take minutes, and up to 17 GB.
var full = []Config{
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Restarts: 1, Cuts: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Cuts: 1, Lost: 1},
	{Members: 2, Hosts: 2, Quorum: 2, Txns: 2, Depth: 1, Lapses: 2, Restarts: 1, Cuts: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 2, Lapses: 1, Restarts: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Crashes: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 1, Depth: 1, Lapses: 1, Restarts: 1, Questions: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Cuts: 1, Relayed: true},
	{Members: 2, Hosts: 3, Quorum: 1, Txns: 1, Depth: 1, Lapses: 2},
	{Members: 3, Hosts: 2, Quorum: 1, Txns: 1, Depth: 1, Lapses: 1},
	twoOfThree,
	twoSites,
}

// twoSites asks for the latest state beside another mirror.
var twoSites = Config{Members: 2, Hosts: 2, Quorum: 1, Txns: 1, Depth: 1, Lapses: 1, Questions: 1, Neighbor: true}

// twoOfThree is the default cluster: three backends, of which a commit needs two.
var twoOfThree = Config{Members: 3, Hosts: 2, Quorum: 2, Txns: 1, Depth: 1, Lapses: 1, CountStale: true}

var large = []Config{
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 2, Restarts: 1, Cuts: 1, Lost: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 3, Depth: 2, Lapses: 1, Restarts: 1, Cuts: 1},
	{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 2, Restarts: 1, Cuts: 1, Relayed: true},
	{Members: 2, Hosts: 3, Quorum: 1, Txns: 2, Depth: 1, Lapses: 2, Restarts: 1},
	{Members: 3, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Restarts: 1},
	{Members: 3, Hosts: 2, Quorum: 2, Txns: 2, Depth: 1, Lapses: 1, Restarts: 1, Cuts: 1},
	{Members: 3, Hosts: 2, Quorum: 2, Txns: 2, Depth: 1, Lapses: 1, Restarts: 1, CountStale: true},
	{Members: 3, Hosts: 2, Quorum: 2, Txns: 1, Depth: 1, Lapses: 1, Lost: 1, CountStale: true},
}

// TestNothingIsLost also checks that service resumes when the faults end.
func TestNothingIsLost(t *testing.T) {
	t.Parallel()
	configs := quick
	switch os.Getenv("RAIDSTORAGE_MODEL") {
	case "full":
		configs = full
	case "large":
		configs = large
	}
	for i, c := range configs {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			x := Explore(c)
			if x.Violation != nil {
				t.Fatalf("%+v: %v", c, x.Violation)
			}
			t.Logf("%+v: %d states", c, x.Len())
			for _, end := range []End{{}, {Leader: true}, {Leader: true, Member: true}, {Apart: true}} {
				played, steps := Stuck(x, c, end, 97, rand.New(rand.NewPCG(1, 2)))
				if steps != nil {
					t.Errorf("%+v, %+v: no host can commit after\n%s", c, end, strings.Join(steps, "\n"))
				} else if played < 100 && !(end.Member && c.Quorum == c.Members) {
					t.Errorf("%+v, %+v: only %d schedules", c, end, played)
				}
			}
		})
	}
}

// common is a configuration that needs most rules.
var common = Config{Members: 2, Hosts: 2, Quorum: 1, Txns: 2, Depth: 1, Lapses: 1, Restarts: 1}

// TestEachRuleIsNeeded omits each rule in turn, and expects a violation.
func TestEachRuleIsNeeded(t *testing.T) {
	t.Parallel()
	const (
		lacks = "an in-sync backend lacks a visible transaction"
		less  = "the latest leader lacks a visible transaction"
	)
	question := Config{Members: 2, Hosts: 2, Quorum: 1, Txns: 1, Depth: 1, Lapses: 1, Questions: 1}
	for name, c := range map[string]struct {
		cfg    Config
		broken Rules
		want   string
	}{
		"two leaders in one term":                              {common, Rules{SameTerm: true}, less},
		"a fenced leader updates the membership record":        {common, Rules{AnyTerm: true}, lacks},
		"a backend keeps serving a fenced leader":              {common, Rules{KeepSessions: true}, less},
		"a backend replies before its pending work is durable": {common, Rules{AnswerEarly: true}, lacks},
		"the term is not confirmed after the backend replies":  {common, Rules{NoConfirm: true}, less},
		"the term is not confirmed after a reconnection":       {common, Rules{ConfirmOnce: true}, less},
		"the term is confirmed before the backend replies":     {common, Rules{ConfirmFirst: true}, lacks},
		// Without rule H7: The next leader reaches only the backend that lacks the transaction.
		"a commit is acknowledged while a failed backend is recorded as in sync": {common, Rules{AckAnyhow: true}, lacks},
		"stale backends suffice without an in-sync one":                          {twoOfThree, Rules{TrustStale: true}, lacks},
		"reads are served while an unreachable backend is recorded as in sync":   {twoOfThree, Rules{KeepAbsent: true}, lacks},
		"all backends but one confirm the term":                                  {question, Rules{AskMost: true}, "a reply is older than its request"},
		"another mirror confirms the term":                                       {twoSites, Rules{AskAnyMirror: true}, "a reply is older than its request"},
		"all mirrors must confirm the term":                                      {twoSites, Rules{AskAllMirrors: true}, "the latest leader refuses a client of an intact mirror"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := c.cfg
			cfg.Broken = c.broken
			x := Explore(cfg)
			if x.Violation == nil {
				t.Fatalf("%d states, and nothing is wrong", x.Len())
			}
			t.Log(x.Violation)
			if x.Violation.What != c.want {
				t.Errorf("got %q, want %q", x.Violation.What, c.want)
			}
		})
	}
}
