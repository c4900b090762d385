package commitmodel

import (
	"fmt"
	"os"
	"testing"
)

// sound is explored in a second or two. The configurations of RAIDSTORAGE_MODEL=large take minutes.
var sound = []Config{
	{Members: 2, Quorum: 1, Txns: 3, Depth: 2, MemberCrashes: 1, FrontCrashes: 1, Faults: 1, RegisterFaults: 1},
	{Members: 2, Quorum: 2, Txns: 3, Depth: 2, MemberCrashes: 1, FrontCrashes: 1, Faults: 1, RegisterFaults: 1},
	{Members: 2, Quorum: 1, Txns: 3, Depth: 3, FrontCrashes: 1, Faults: 2, RegisterFaults: 1},
	{Members: 3, Quorum: 2, Txns: 3, Depth: 3, FrontCrashes: 1, Faults: 1, RegisterFaults: 1},
	// Transactions are prepared only if Members exceeds Quorum (rule A5).
	{Members: 2, Quorum: 1, Txns: 2, Depth: 2, Prepared: true, MemberCrashes: 1, FrontCrashes: 1, Faults: 2, RegisterFaults: 1},
	{Members: 2, Quorum: 1, Txns: 3, Depth: 3, Prepared: true, Faults: 2, RegisterFaults: 1},
	{Members: 3, Quorum: 2, Txns: 2, Depth: 2, Prepared: true, Faults: 2, RegisterFaults: 1},
}

var large = []Config{
	{Members: 2, Quorum: 1, Txns: 4, Depth: 3, MemberCrashes: 1, FrontCrashes: 1, Faults: 2, RegisterFaults: 1},
	{Members: 2, Quorum: 2, Txns: 4, Depth: 3, MemberCrashes: 1, FrontCrashes: 2, Faults: 2, RegisterFaults: 1},
	{Members: 2, Quorum: 1, Txns: 3, Depth: 3, MemberCrashes: 2, FrontCrashes: 2, Faults: 2, RegisterFaults: 2},
	{Members: 3, Quorum: 1, Txns: 3, Depth: 3, MemberCrashes: 1, FrontCrashes: 1, Faults: 1, RegisterFaults: 1},
	{Members: 3, Quorum: 2, Txns: 3, Depth: 3, MemberCrashes: 1, FrontCrashes: 1, Faults: 2, RegisterFaults: 1},
	{Members: 2, Quorum: 1, Txns: 3, Depth: 3, Prepared: true, MemberCrashes: 1, FrontCrashes: 1, Faults: 2, RegisterFaults: 1},
	{Members: 3, Quorum: 2, Txns: 3, Depth: 3, Prepared: true, Faults: 2, RegisterFaults: 1},
}

func TestRulesPreserveTheInvariants(t *testing.T) {
	t.Parallel()
	configs := sound
	if os.Getenv("RAIDSTORAGE_MODEL") == "large" {
		configs = large
	}
	for i, cfg := range configs {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			states, violation := Explore(cfg)
			if violation != nil {
				t.Fatalf("%+v: %v", cfg, violation)
			}
			if states < 10000 {
				t.Errorf("%+v: only %d states", cfg, states)
			}
			t.Logf("%+v: %d states", cfg, states)
		})
	}
}
