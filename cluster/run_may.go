package cluster

import (
	"errors"
	"slices"
	"time"
)

const (
	// lendsNone is the minimum wait of a faulty or fallback host, and of one without a backend.
	lendsNone = 300 * time.Millisecond
	// rankStep is how long a host waits for each better host, up to maxRankSteps of them.
	rankStep     = time.Second
	maxRankSteps = 5
	// tierStep is added if a better host is of a better tier: a wrong winner would have to hand over.
	tierStep = 2 * time.Second
	// precedence is what the others leave the host that an operator has named.
	precedence = 3 * time.Second
)

var errNeverLeads = errors.New("this host is configured never to lead, and no other host has taken over")

// candidate is what a host knows when nobody leads.
type candidate struct {
	me     Host
	last   Leader // who led last
	others []Host // who attended a moment ago, itself among them perhaps
	seen   uint64 // the newest term that it has heard of
	forced bool
	// stalled: the last time that it has taken over there was no progress
	stalled bool
}

// may tells how long the host leaves it to others to lead, or why it must not.
func (c candidate) may() (time.Duration, error) {
	if !c.forced {
		if c.me.NeverLeads {
			return 0, errNeverLeads
		}
		if c.last.Term < c.seen {
			return 0, &OlderError{Seen: c.seen, Have: c.last.Term}
		}
		// Whoever leads makes his configuration that of the mirrors: their roles and quorums.
		// Only the host that led last may have another one: it was changed there.
		if c.last.Config != "" && c.me.Config != c.last.Config && c.me.Name != c.last.Name {
			return 0, &ConfigError{Host: c.me.Name, Leader: c.last.Name}
		}
	}
	// The last leader is lost, as a rule, and what it has told is out of date.
	others := slices.DeleteFunc(successors(c.me, c.others), func(h Host) bool {
		return h.Name == c.last.Name && h.Since.Equal(c.last.Since)
	})
	switch {
	case c.last.Next == c.me.Name:
		return 0, nil
	case c.stalled && !c.forced && len(others) > 0:
		return stalledWaits, nil
	case c.last.Next != "":
		return precedence + c.rankDelay(others), nil
	}
	return c.rankDelay(others), nil
}

// rankDelay returns how long the host leaves the election to the better ones of others, which is sorted by rank.
func (c candidate) rankDelay(others []Host) time.Duration {
	better := 0
	for better < min(len(others), maxRankSteps) && compareRank(others[better], c.me) < 0 {
		better++
	}
	delay := time.Duration(better) * rankStep
	if better > 0 && others[0].tier() < c.me.tier() {
		delay += tierStep
	}
	if len(c.me.Lends) == 0 || c.me.tier() != tierRegular {
		delay = max(delay, lendsNone)
	}
	return delay
}

// ConfigError reports that a host is not eligible because its configuration differs from the last leader's.
type ConfigError struct {
	Host, Leader string
}

func (e *ConfigError) Error() string {
	return "the configuration of host " + e.Host + " differs from that of the last leader, host " + e.Leader
}
