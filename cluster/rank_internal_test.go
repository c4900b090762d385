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
		"who lends a member":                  {changed(func(*candidate) {}), 0, nil},
		"the first of all":                    {candidate{me: me}, 0, nil},
		"who lends none":                      {changed(func(c *candidate) { c.me.Lends = nil }), minDelay, nil},
		"another reaches more":                {changed(func(c *candidate) { c.others = []Host{{Name: "three", Config: "a", Reaches: []string{"x", "y"}}} }), rankStep, nil},
		"the dead leader reached more":        {changed(func(c *candidate) { c.others = []Host{{Name: "two", Config: "a", Reaches: []string{"x", "y"}}} }), 0, nil},
		"who reaches more may not lead":       {changed(func(c *candidate) { c.others = []Host{{Name: "three", Config: "b", Reaches: []string{"x", "y"}}} }), 0, nil},
		"it was chosen":                       {changed(func(c *candidate) { c.last.Next, c.me.Lends = "one", nil }), 0, nil},
		"another was chosen":                  {changed(func(c *candidate) { c.last.Next = "three" }), successorHeadStart, nil},
		"another configuration":               {changed(func(c *candidate) { c.me.Config = "b" }), 0, &ConfigError{}},
		"its own configuration has changed":   {changed(func(c *candidate) { c.me.Config, c.last.Name = "b", "one" }), 0, nil},
		"another configuration, and forced":   {changed(func(c *candidate) { c.me.Config, c.forced = "b", true }), 0, nil},
		"the seat is older than what it saw":  {changed(func(c *candidate) { c.seen = 8 }), 0, &OlderError{}},
		"the seat is older, and it is forced": {changed(func(c *candidate) { c.seen, c.forced = 8, true }), 0, nil},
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
