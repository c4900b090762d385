package nearest_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/text/nearest"
)

func TestFirst(t *testing.T) {
	t.Parallel()
	known := []string{"left", "right", "Main", "backup"}
	for unknown, want := range map[string][]string{
		"rihgt":                   {"right", "left", "Main", "backup"},
		"main":                    {"Main", "left", "right", "backup"},
		"bakup":                   {"backup", "Main", "left", "right"},
		strings.Repeat("b", 1000): known,
	} {
		if got := nearest.First(unknown, known); !slices.Equal(got, want) {
			t.Errorf("%.20s: %v, want %v", unknown, got, want)
		}
	}
	if got := nearest.First("x", nil); len(got) != 0 {
		t.Errorf("of none: %v", got)
	}
}

func TestDistance(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		a, b string
		want int
	}{{"", "", 0}, {"a", "", 1}, {"", "ab", 2}, {"abc", "acb", 1}, {"kitten", "sitting", 3}, {"same", "same", 0}} {
		if got := nearest.Distance(c.a, c.b); got != c.want {
			t.Errorf("%q, %q: %d, want %d", c.a, c.b, got, c.want)
		}
	}
}
