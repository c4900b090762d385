package raidstorage

import (
	"testing"
)

// TestHealthMachine tries every event in every state. Unlisted events must not change the state.
func TestHealthMachine(t *testing.T) {
	t.Parallel()
	const (
		failed     = StateFailed
		inSync     = StateInSync
		suspect    = StateSuspect
		recovering = StateRecovering
		disabled   = StateDisabled
		following  = StateFollowing
		standby    = StateStandby
	)
	events := map[string]healthEvent{
		"fault": eventFault, "dropped": eventDropped, "confirmed": eventConfirmed,
		"recovery started": eventRecoveryStarted, "recovery ended": eventRecoveryEnded, "disabled": eventDisabled,
		"follows": eventFollows, "stands by": eventStandsBy,
	}
	want := map[State]map[string]State{
		failed:     {"confirmed": inSync, "recovery started": recovering, "disabled": disabled, "follows": following, "stands by": standby},
		inSync:     {"fault": suspect, "dropped": failed, "disabled": disabled, "follows": following, "stands by": standby},
		suspect:    {"dropped": failed, "confirmed": inSync, "disabled": disabled, "follows": following, "stands by": standby},
		recovering: {"confirmed": inSync, "recovery ended": failed, "disabled": disabled},
		disabled:   {"recovery started": recovering, "stands by": standby},
		following:  {"fault": failed, "dropped": failed, "confirmed": inSync, "recovery started": recovering, "disabled": disabled, "stands by": standby},
		standby:    {"dropped": failed, "confirmed": inSync, "recovery started": recovering, "disabled": disabled, "follows": following},
	}
	for from := failed; from <= standby; from++ {
		for event, e := range events {
			to, changes := want[from][event]
			if !changes {
				to = from
			}
			if got, ok := from.on(e); got != to || ok != changes {
				t.Errorf("%v, %s: got %v, %v, want %v, %v", from, event, got, ok, to, changes)
			}
		}
	}
}

func TestCondition(t *testing.T) {
	t.Parallel()
	const (
		failed     = StateFailed
		inSync     = StateInSync
		suspect    = StateSuspect
		recovering = StateRecovering
		disabled   = StateDisabled
	)
	for _, c := range []struct {
		states  []State
		quorum  int
		stopped bool
		want    Condition
	}{
		{[]State{inSync, inSync}, 1, false, Optimal},
		{[]State{inSync, failed}, 1, false, Degraded},
		{[]State{inSync, suspect}, 1, false, Degraded},
		{[]State{inSync, disabled}, 1, false, Degraded},
		{[]State{inSync, recovering}, 1, false, Recovering},
		{[]State{inSync, recovering}, 2, false, Failed},
		{[]State{failed, recovering}, 1, false, Failed},
		{[]State{inSync, inSync}, 1, true, Failed},
	} {
		if got := condition(c.states, c.quorum, c.stopped); got != c.want {
			t.Errorf("condition of %v with quorum %d, stopped %v: got %v, want %v", c.states, c.quorum, c.stopped, got, c.want)
		}
	}
}
