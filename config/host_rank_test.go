package config_test

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/cluster"
)

func TestElectionSettings(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		role, keys string // of host two
		want       cluster.Host
		delays     [2]bool // whether hosts one and two wait at their start
	}{
		"defaults":                 {"full", "", cluster.Host{}, [2]bool{}},
		"a priority":               {"full", "priority 2", cluster.Host{Priority: 2}, [2]bool{true, false}},
		"never-lead":               {"full", "never-lead true", cluster.Host{NeverLeads: true}, [2]bool{}},
		"asynchronous only":        {"async", "", cluster.Host{Fallback: true}, [2]bool{false, true}},
		"a spare only":             {"spare", "", cluster.Host{Fallback: true}, [2]bool{false, true}},
		"asynchronous, overridden": {"async", "priority 1", cluster.Host{Priority: 1}, [2]bool{}},
	} {
		role := []string{"host Two", "host Two\nrole " + test.role}
		c, err := loadHost(t, clusterText(append(role, "<host two>", "<host two>\n"+test.keys)...), "one")
		if err != nil {
			t.Fatal(err)
		}
		one, two := c.Cluster.Hosts[0], c.Cluster.Hosts[1]
		test.want.Name = "two"
		if diff := cmp.Diff(test.want, c.Candidate(two)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
		if got := [2]bool{c.StartDelay(one) > 0, c.StartDelay(two) > 0}; got != test.delays {
			t.Errorf("%s: start delays %v, want %v", name, got, test.delays)
		}
		// An older version cannot read the keys, and must be able to take over with a file that lacks them.
		without, err := loadHost(t, clusterText(role...), "one")
		if err != nil {
			t.Fatal(err)
		}
		if c.Digest() != without.Digest() {
			t.Errorf("%s: the keys change the digest", name)
		}
	}
}
