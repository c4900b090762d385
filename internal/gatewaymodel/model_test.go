package gatewaymodel

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/statespace"
)

func explore(t *testing.T, without Rule) *statespace.Violation {
	found, states := Commits(without, 4)
	if found == nil {
		t.Logf("commits: %d states", states)
		found, states = Reads(without, 3, 3)
		t.Logf("reads: %d states", states)
	}
	return found
}

func TestTheRulesAreSufficient(t *testing.T) {
	t.Parallel()
	if found := explore(t, AllRules); found != nil {
		t.Fatal(found)
	}
}

func TestEachRuleIsNeeded(t *testing.T) {
	t.Parallel()
	for _, rule := range []Rule{Clip, InSyncFlag, Unchanged, LongEnough, AskLeader, FillGap, SameHistory, SameAnswer, FenceLink, ProveByTID, NoAnnouncement, PackedEvidence} {
		t.Run(string(rule), func(t *testing.T) {
			found := explore(t, rule)
			if found == nil {
				t.Fatal("nothing goes wrong without this rule")
			}
			t.Log(found)
		})
	}
}
