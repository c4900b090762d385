package member

import (
	"testing"
)

func TestOnlyLostProgressCountsAsARevert(t *testing.T) {
	t.Parallel()
	var many []mark
	for i := range uint64(2 * maxMarks) {
		many = advance(many, mark{1, string(rune('A' + i)), 20 + i})
	}
	for name, test := range map[string]struct {
		member   uint64
		marks    []mark
		reverted bool
	}{
		"unchanged":                 {1, []mark{{1, "p", 10}}, false},
		"replaying its log":         {1, advance([]mark{{1, "p", 10}}, mark{1, "q", 3}), false},
		"restarted":                 {1, advance([]mark{{1, "p", 10}}, mark{1, "q", 12}), false},
		"restarted many times":      {1, many, false},
		"replaced":                  {2, nil, false},
		"reverted":                  {1, []mark{{1, "p", 9}}, true},
		"reverted, and now further": {1, []mark{{1, "p", 9}, {1, "q", 50}}, true},
		"reverted past an upgrade":  {1, nil, true},
	} {
		if got := (answer{Member: test.member, progress: progress{Marks: test.marks}}).lacks(mark{1, "p", 10}); got != test.reverted {
			t.Errorf("%s: reverted is %v", name, got)
		}
	}
}
