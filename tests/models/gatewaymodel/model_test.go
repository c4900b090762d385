package gatewaymodel

import (
	"testing"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// models lists each model with the rules that it shows to be needed.
var models = []struct {
	name    string
	explore func(without Rule) (*statespace.Violation, int)
	rules   []Rule
}{
	// Without rule W4: A client moves to a partitioned host and sees the past.
	{"reads", func(without Rule) (*statespace.Violation, int) { return Reads(without, 3, 3) },
		[]Rule{Clip, InSyncFlag, Unchanged, LongEnough, AskLeader, FillGap, SameHistory}},
	// Without rule W7: The gateway repeats T1, and a delayed finish commits it a second time.
	//
	// Without rule W9: The pack has removed T1, which is then committed again.
	{"commits", func(without Rule) (*statespace.Violation, int) { return Commits(without, 4) },
		[]Rule{SameAnswer, FenceLink, ProveByTID, NoAnnouncement, PackedEvidence, AwaitReceipt}},
	{"votes", func(without Rule) (*statespace.Violation, int) { return Votes(without, 2) },
		[]Rule{KeepVote, Expire, AbortUnclaimed, ClaimPeriod, Reserve, RepeatAtFinish, TooLate, VoidIfChanged, StaysLost, CancelRepeat,
			AwaitAgain, OnlyLater, AwaitFates, AsNew, NoneIfLost, DrainInOrder, DrainReserved}},
}

func TestTheRulesAreSufficient(t *testing.T) {
	t.Parallel()
	for _, model := range models {
		found, states := model.explore(AllRules)
		if t.Logf("%s: %d states", model.name, states); found != nil {
			t.Error(found)
		}
	}
}
