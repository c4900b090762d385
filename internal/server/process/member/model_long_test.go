//go:build long && !race

package member

// A model of three hosts that found and join stores. Its decisions are those of view.decide. The steps
// that carry them out are as small as in process.go, and a crash or a wiped disk can come between any two.
// It starts no goroutines, so the race detector would only slow it down.

import (
	"testing"
)

func TestModelFailsWithoutEachRule(t *testing.T) {
	t.Parallel()
	others := func(change func(*result)) func(*view) {
		return func(v *view) {
			for i := range v.others {
				change(&v.others[i])
			}
		}
	}
	for name, test := range map[string]struct {
		model *model
		alter func(*view)
	}{
		"a silent host counts as empty": {wipedDisks(), others(func(r *result) {
			if r.err != nil {
				r.err, r.Hosts = nil, map[string]string{"a": "a", "b": "b", "c": "c"}
			}
		})},
		"a member without a quorum counts as empty": {wipedDisks(), others(func(r *result) {
			if !r.hasQuorum() {
				r.Store = store{}
			}
		})},
		"one round of probes suffices": {refounding(), func(v *view) { v.me.Claims, v.claimed = true, v.processes() }},
		"claims are ignored":           {refounding(), others(func(r *result) { r.Claims = false })},
		"later stores are ignored":     {refounding(), others(func(r *result) { r.Store.Generation = 0 })},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test.model.alter = test.alter
			if x := test.model.explore(); x.Violation == nil {
				t.Errorf("no violation in %d states", x.Len())
			}
		})
	}
}
