package commitmodel

import "testing"

func TestStartupHidesNoTransactions(t *testing.T) {
	t.Parallel()
	for _, cfg := range []SiteConfig{{Members: 2, Changes: 3}, {Members: 3, Changes: 2}} {
		states, violation := ExploreSite(cfg)
		if violation != nil {
			t.Errorf("%+v: %v", cfg, violation)
		} else if states < 1000 {
			t.Errorf("%+v: only %d states", cfg, states)
		}
		t.Logf("%+v: %d states", cfg, states)
	}
}

// TestEachRuleOfAStartIsNeeded omits each startup rule in turn, and expects a violation.
func TestEachRuleOfAStartIsNeeded(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		broken SiteRules
		want   string
	}{
		"every backend in the membership record is assumed to be complete": {SiteRules{TrustNames: true}, "an acknowledged transaction is not served"},
		"transactions that another program appended are ignored":           {SiteRules{OwnOnly: true}, "a transaction on one backend is hidden"},
		"the longest log always wins":                                      {SiteRules{LongestWins: true}, "a transaction on one backend is hidden"},
		"backends outside the in-sync set are not examined":                {SiteRules{ForgetOthers: true}, "a transaction on one backend is hidden"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			states, violation := ExploreSite(SiteConfig{Members: 2, Changes: 2, Broken: c.broken})
			if violation == nil {
				t.Fatalf("%d states, and nothing is wrong", states)
			}
			t.Log(violation)
			if violation.What != c.want {
				t.Errorf("got %q, want %q", violation.What, c.want)
			}
		})
	}
}
