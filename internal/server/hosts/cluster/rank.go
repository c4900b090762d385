package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/storage"
)

// The ranking of hosts is advisory. It decides how long a host waits before it tries to acquire the
// leader lock, and to which host a leader hands over. Data safety does not depend on it.

// tier is a coarse rank; lower is better. A leader hands over to a host of a better tier, but not
// to one that merely has a higher priority, because every handover disconnects all clients.
type tier int

const (
	tierRegular tier = iota
	tierFallback
	tierReadOnly
	tierFaulty
)

func (h Host) tier() tier {
	switch {
	case h.Fault != "":
		return tierFaulty
	case h.isReadOnly():
		return tierReadOnly
	case h.Fallback:
		return tierFallback
	}
	return tierRegular
}

func (h Host) isReadOnly() bool { return readiness.RefusesCommits(h.Checks) }

// endsCommitsOf reports whether clients can commit with leader, but could not with h.
func (h Host) endsCommitsOf(leader Host) bool { return h.isReadOnly() && !leader.isReadOnly() }

// CanSucceed reports whether h may take over from leader: it is another host with the same
// configuration, and it is allowed to lead.
func (h Host) CanSucceed(leader Host) bool {
	return h.Name != leader.Name && h.SameConfig(leader) && !h.NeverLeads
}

// Outranks reports whether h is a better leader than other.
func (h Host) Outranks(other Host) bool { return compareRank(h, other) < 0 }

// compareRank returns a negative number if a is the better leader, and 0 if neither is.
func compareRank(a, b Host) int {
	return cmp.Or(
		cmp.Compare(a.tier(), b.tier()),
		cmp.Compare(max(b.Priority, 1), max(a.Priority, 1)),
		cmp.Compare(len(b.Reaches), len(a.Reaches)),
	)
}

// successors returns the hosts that may take over from me, best first.
func successors(me Host, hosts []Host) []Host {
	all := slices.DeleteFunc(slices.Clone(hosts), func(h Host) bool { return !h.CanSucceed(me) })
	slices.SortStableFunc(all, compareRank)
	return all
}

// successor returns the host for a requested handover: next, or the best one if next is "".
func successor(me Host, hosts []Host, next string) (Host, error) {
	handsBack := func(h Host) bool { return me.Fault == "" && (h.Fault != "" || h.endsCommitsOf(me)) }
	able := slices.DeleteFunc(successors(me, hosts), handsBack)
	var names []string
	for _, h := range able {
		if h.Name == next || next == "" {
			return h, nil
		}
		names = append(names, h.Name)
	}
	var reasons []string
	for _, h := range hosts {
		switch {
		case h.Name == me.Name || next != "" && h.Name != next:
		case !h.SameConfig(me):
			reasons = append(reasons, "host "+h.Name+" has a different configuration")
		case h.NeverLeads:
			reasons = append(reasons, "host "+h.Name+" is configured never to lead")
		case h.Fault == "":
			reasons = append(reasons, "host "+h.Name+" has read-only in <zeo>, so no client could commit")
		default:
			reasons = append(reasons, "host "+h.Name+" cannot serve clients: "+h.Fault)
		}
	}
	switch {
	case len(reasons) > 0:
	case next == "":
		reasons = append(reasons, "no other host is running")
	default:
		reasons = append(reasons, fmt.Sprintf("host %q is not running", next))
	}
	if len(names) > 0 {
		reasons = append(reasons, strings.Join(names, ", ")+" can take over")
	}
	return Host{}, &storage.InvalidError{Op: "switchover", Reason: strings.Join(reasons, "; ")}
}

const (
	// minDelay is the minimum wait of a host that is not of the regular tier, and of one without a backend.
	minDelay = 300 * time.Millisecond
	// rankStep is how long a host waits for each better host, up to maxRankSteps of them.
	rankStep     = time.Second
	maxRankSteps = 5
	// tierStep is added if a better host is of a better tier: a wrong winner would have to hand
	// over.
	tierStep = 2 * time.Second
	// successorHeadStart is how long the other hosts wait for the designated successor.
	successorHeadStart = 3 * time.Second
)

var errNeverLeads = errors.New("this host is configured never to lead, and no other host has taken over")

// candidate is what a host knows while there is no leader.
type candidate struct {
	me     Host
	last   Leader // the leader of the latest term
	others []Host // the hosts of the last poll, which may include this one
	seen   uint64 // the highest term that the host has seen
	forced bool
	// stalled is true if the host's last takeover made no progress.
	stalled bool
}

// electionDelay returns how long the host waits before it tries to acquire the lock, or an error if
// it is not eligible (rules H12 and H13).
func (c candidate) electionDelay() (time.Duration, error) {
	if !c.forced {
		if c.me.NeverLeads {
			return 0, errNeverLeads
		}
		if c.last.Term < c.seen {
			return 0, &OlderError{Seen: c.seen, Have: c.last.Term}
		}
		// The leader's configuration sets the roles and quorums of the mirrors. Only the last
		// leader may have a different one, because changes are made on that host.
		if c.last.Config != "" && !c.me.SameConfig(c.last.Host) && c.me.Name != c.last.Name {
			return 0, &ConfigError{Host: c.me.Name, Leader: c.last.Name}
		}
	}
	// The last leader has usually failed, so its heartbeat is out of date.
	others := slices.DeleteFunc(successors(c.me, c.others), func(h Host) bool {
		return h.Name == c.last.Name && h.Since.Equal(c.last.Since)
	})
	switch {
	case c.last.Next == c.me.Name:
		return 0, nil
	case c.stalled && !c.forced && len(others) > 0:
		return stalledDelay, nil
	case c.last.Next != "":
		return successorHeadStart + c.rankDelay(others), nil
	}
	return c.rankDelay(others), nil
}

// rankDelay returns how long the host leaves the election to the better ones of others, which is
// sorted by rank.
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
		delay = max(delay, minDelay)
	}
	return delay
}

// ConfigError reports that a host is not eligible because its configuration differs from the last
// leader's.
type ConfigError struct {
	Host, Leader string
}

func (e *ConfigError) Error() string {
	return "the configuration of host " + e.Host + " differs from that of the last leader, host " + e.Leader
}
