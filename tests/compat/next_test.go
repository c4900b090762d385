package compat

import (
	"slices"
	"strings"
	"testing"
)

// nextAPI lists the Go API that no release has yet.
const nextAPI = "testdata/next-api.txt"

// TestNewAPIIsListed makes the addition of an exported name deliberate, because users rely on it once it is released.
func TestNewAPIIsListed(t *testing.T) {
	t.Parallel()
	if recording() != "" {
		return // the list may describe a later commit than the one that is being recorded
	}
	var old []string
	for _, path := range released(t, "api.txt") {
		old = append(old, listing(t, path)...)
	}
	missing, stale := compareNext(publicAPI(t), old, listing(t, nextAPI))
	if len(missing) > 0 {
		t.Errorf("the Go API has grown; unexport these names, or add these lines to tests/compat/%s:\n%s", nextAPI, strings.Join(missing, "\n"))
	}
	if len(stale) > 0 {
		t.Errorf("these lines are released, repeated or no longer true; remove them from tests/compat/%s:\n%s", nextAPI, strings.Join(stale, "\n"))
	}
}

// compareNext returns the lines that next must gain and lose to hold exactly the unreleased lines of now.
func compareNext(now, released, next []string) (missing, stale []string) {
	missing = slices.Compact(slices.Sorted(slices.Values(gone(now, released))))
	for _, line := range next {
		if i := slices.Index(missing, line); i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else {
			stale = append(stale, line)
		}
	}
	return missing, stale
}

func TestEachKindOfNewNameMustBeListed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ old, new, want string }{
		{"", "func F()", "p: func F()"},
		{"", "var V int", "p: var V int"},
		{"", "const C = 1", "p: const C = 1"},
		{"", "type T int", "p: type T int"},
		{"type T int", "type T int\nfunc (*T) M() {}", "p: method (*p.T) M()"},
		{"type T struct{}", "type T struct{ A int }", "p: field T.A int"},
		{"type T struct{ e }\ntype e struct{}", "type T struct{ e }\ntype e struct{ A int }", "p: field T.A int"},
		{"type T struct{ e }\ntype e int", "type T struct{ e }\ntype e int\nfunc (e) M() {}", "p: method (p.T) M()"},
		{"type T = e\ntype e int", "type T = e\ntype e int\nfunc (e) M() {}", "p: method (T) M()"},
		{"type I interface{}", "type I interface{ M() }", "p: type I interface{M()}"},
		{"type I interface{ i() }", "type I interface{ M(); i() }", "p: method (I) M()"},
	} {
		old, now := apiOf(t, c.old), apiOf(t, c.new)
		missing, _ := compareNext(now, old, nil)
		if !slices.Contains(missing, c.want) {
			t.Errorf("%q lacks %q, want %q", c.new, missing, c.want)
		}
		if still, stale := compareNext(now, old, missing); len(still)+len(stale) > 0 {
			t.Errorf("%q is listed, but lacks %q, and has the stale lines %q", c.new, still, stale)
		}
	}
}

func TestStaleLinesOfTheNextAPIAreFound(t *testing.T) {
	t.Parallel()
	missing, stale := compareNext([]string{"released", "new"}, []string{"released"}, []string{"released", "new", "new", "removed"})
	if want := []string{"released", "new", "removed"}; len(missing) > 0 || !slices.Equal(stale, want) {
		t.Errorf("missing %q and stale %q, want none and %q", missing, stale, want)
	}
}
