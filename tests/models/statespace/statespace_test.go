package statespace_test

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// TestSearchReturnsTheShortestHistory searches for the path from 1 to 11, by doubling and adding.
func TestSearchReturnsTheShortestHistory(t *testing.T) {
	t.Parallel()
	steps := func(x *statespace.Space[uint8], s uint8) {
		if s == 10 {
			x.Fail("the next one is 11", "add the last 1")
		}
		if s < 20 {
			x.To(s+1, "add 1")
			x.To(2*s, "double %d to %d", s, 2*s)
		}
	}
	fine := func(*uint8) string { return "" }
	x := statespace.Explore(1, steps, fine)
	want := []string{"double 1 to 2", "double 2 to 4", "add 1", "double 5 to 10", "add the last 1"}
	if v := x.Violation; v == nil || v.What != "the next one is 11" || !slices.Equal(v.Steps[1:], want[1:]) {
		t.Errorf("got %v, want %q", v, want)
	}
	x = statespace.Explore(1, steps, func(s *uint8) string {
		if *s == 8 {
			return "it is 8"
		}
		return ""
	})
	if v := x.Violation; v == nil || v.What != "it is 8" || len(v.Steps) != 3 || x.State(x.Len()-1) < 8 {
		t.Errorf("got %v, want three steps to 8", v)
	}
}
