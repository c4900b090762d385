package cluster

// Which host should lead. The ranking is advisory: it decides how long a host waits before it
// tries to acquire the leader lock, and to which host a leader hands over. Data safety does not
// depend on it, so hosts of older versions, which ignore it, can be part of the cluster.

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
)

// tier is a coarse rank; lower is better. A leader hands over to a host of a better tier, but not
// to one that merely has a higher priority, because every handover disconnects all clients.
type tier int

const (
	tierRegular tier = iota
	tierFallback
	tierFaulty
)

func (h Host) tier() tier {
	switch {
	case h.Fault != "":
		return tierFaulty
	case h.Fallback:
		return tierFallback
	}
	return tierRegular
}

// CanSucceed reports whether h may take over from leader: it is another host with the same
// configuration, and it is allowed to lead.
func (h Host) CanSucceed(leader Host) bool {
	return h.Name != leader.Name && h.Config == leader.Config && !h.NeverLeads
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
	// A faulty host would hand the leadership back.
	able := slices.DeleteFunc(successors(me, hosts), func(h Host) bool { return h.Fault != "" && me.Fault == "" })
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
		case h.Config != me.Config:
			reasons = append(reasons, "host "+h.Name+" has a different configuration")
		case h.NeverLeads:
			reasons = append(reasons, "host "+h.Name+" is configured never to lead")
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
	return Host{}, &raidstorage.InvalidError{Op: "switchover", Reason: strings.Join(reasons, "; ")}
}
