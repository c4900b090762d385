package cluster

import (
	"errors"
	"testing"
	"time"
)

func TestElectionDelay(t *testing.T) {
	t.Parallel()
	me := Host{Name: "one", Config: "a", Lends: []string{"main/a"}, Reaches: []string{"main/a"}}
	last := Leader{Host: Host{Name: "two", Config: "a"}, Term: 7}
	changed := func(f func(c *candidate)) candidate {
		c := candidate{me: me, last: last, seen: 7}
		f(&c)
		return c
	}
	tests := map[string]struct {
		candidate
		wait   time.Duration
		barred error // only the type is compared
	}{
		"the host exports a backend":                                    {changed(func(*candidate) {}), 0, nil},
		"the first election":                                            {candidate{me: me}, 0, nil},
		"the host exports no backend":                                   {changed(func(c *candidate) { c.me.Lends = nil }), minDelay, nil},
		"another host reaches more backends":                            {changed(func(c *candidate) { c.others = []Host{{Name: "three", Config: "a", Reaches: []string{"x", "y"}}} }), rankStep, nil},
		"the dead leader reached more backends":                         {changed(func(c *candidate) { c.others = []Host{{Name: "two", Config: "a", Reaches: []string{"x", "y"}}} }), 0, nil},
		"the host that reaches more backends is ineligible":             {changed(func(c *candidate) { c.others = []Host{{Name: "three", Config: "b", Reaches: []string{"x", "y"}}} }), 0, nil},
		"the host is the chosen successor":                              {changed(func(c *candidate) { c.last.Next, c.me.Lends = "one", nil }), 0, nil},
		"another host is the chosen successor":                          {changed(func(c *candidate) { c.last.Next = "three" }), successorHeadStart, nil},
		"the configuration differs from the last leader's":              {changed(func(c *candidate) { c.me.Config = "b" }), 0, &ConfigError{}},
		"the last leader has changed its own configuration":             {changed(func(c *candidate) { c.me.Config, c.last.Name = "b", "one" }), 0, nil},
		"the configuration differs, and the takeover is forced":         {changed(func(c *candidate) { c.me.Config, c.forced = "b", true }), 0, nil},
		"the leader lock has an older term than the host has seen":      {changed(func(c *candidate) { c.seen = 8 }), 0, &OlderError{}},
		"the leader lock has an older term, and the takeover is forced": {changed(func(c *candidate) { c.seen, c.forced = 8, true }), 0, nil},
	}
	for name, test := range tests {
		wait, err := test.electionDelay()
		_, config := errors.AsType[*ConfigError](err)
		_, older := errors.AsType[*OlderError](err)
		_, wantConfig := errors.AsType[*ConfigError](test.barred)
		_, wantOlder := errors.AsType[*OlderError](test.barred)
		if wait != test.wait || config != wantConfig || older != wantOlder || (err == nil) != (test.barred == nil) {
			t.Errorf("%s: %v, %v; want %v, %T", name, wait, err, test.wait, test.barred)
		}
	}
}
