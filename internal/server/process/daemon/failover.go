package daemon

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// The longest round trips from the next leader to a host whose vote or backend it needs. Beyond them, a failover
// takes more than 15 s.
const maxVoterLatency, maxBackendLatency = 350 * time.Millisecond, 100 * time.Millisecond

// FailoverObstacle returns why the other hosts could not take over in time if this one were lost, or "".
// The admin API adds what it knows itself: whether there is a standby, and whether enough backends remain.
func (h *host) FailoverObstacle() string {
	st := h.Status()
	var first string
	for _, next := range successors(st) {
		reason := h.electionObstacle(st, next)
		// Check the backends only while this host has its lease. Without the lease, the list of hosts may be stale.
		if hasLease := st.Err == "" && st.LeaseLeft > 0; reason == "" && hasLease {
			reason = h.obstacle(prospect{Host: next, without: []string{h.name}, limitLatency: true}, h.mirrors()...)
		}
		if next.PortInUse && next.ZEO != st.Leader.ZEO {
			reason = "another program uses the ZEO port of host " + next.Name
		}
		if reason == "" {
			return ""
		}
		first = cmp.Or(first, reason)
	}
	return first
}

func (h *host) electionObstacle(st cluster.Status, next cluster.Host) string {
	if h.member == nil {
		return h.externalObstacle(h.Warning().Down)
	}
	return electorate{configured: h.HostNames(), leader: h.name, running: st.Hosts, voters: h.member.Voters()}.obstacle(next)
}

func tooFar(from, to string, limit time.Duration) string {
	return fmt.Sprintf("a round trip from host %s to host %s takes longer than the supported %v", from, to, limit)
}

// successors returns the healthy hosts that may take over from the leader without ending its commits, best first.
func successors(st cluster.Status) []cluster.Host {
	all := slices.DeleteFunc(slices.Clone(st.Hosts), func(v cluster.Host) bool {
		endsCommits := readiness.RefusesCommits(v.Checks) && !readiness.RefusesCommits(st.Leader.Checks)
		return !v.CanSucceed(st.Leader.Host) || v.Fault != "" || endsCommits
	})
	slices.SortStableFunc(all, func(a, b cluster.Host) int {
		switch {
		case a.Outranks(b):
			return -1
		case b.Outranks(a):
			return 1
		}
		return 0
	})
	return all
}

// electorate is what the leader knows about the members of an embedded etcd.
type electorate struct {
	configured []string
	leader     string
	running    []cluster.Host
	voters     map[string][]string // see member.Supervisor.Voters
}

// obstacle returns why next would get no majority without the leader, or "".
func (e electorate) obstacle(next cluster.Host) string {
	var reasons []string
	for _, name := range e.configured {
		if reason := e.missingVote(name, next); name != e.leader && reason != "" {
			reasons = append(reasons, reason)
		}
	}
	switch n := len(e.configured); {
	case n-1-len(reasons) > n/2:
		return ""
	case len(reasons) == 0:
		return present.TwoVoters
	}
	return strings.Join(reasons, " and ") + ", so the hosts have no reliable majority without the leader"
}

// missingVote returns why next cannot rely on the vote of the named host, or "".
func (e electorate) missingVote(name string, next cluster.Host) string {
	i := slices.IndexFunc(e.running, func(v cluster.Host) bool { return v.Name == name })
	switch {
	case next.Latency[name] > maxVoterLatency:
		return tooFar(next.Name, name, maxVoterLatency)
	case i < 0:
		return "host " + name + " is down or unreachable"
	case e.running[i].Fault != "":
		return fmt.Sprintf("host %s has a fault (%s)", name, e.running[i].Fault)
	case e.voters[name] == nil:
		return "the etcd member on host " + name + " does not vote"
	case e.voters[next.Name] != nil && !slices.Contains(e.voters[next.Name], name):
		return fmt.Sprintf("hosts %s and %s cannot reach each other's etcd ports", next.Name, name)
	case slices.Contains(next.Unreachable, name), slices.Contains(e.running[i].Unreachable, next.Name):
		// Check the cluster ports too: etcd's own probes are small, so they pass a link that drops full-sized packets.
		return fmt.Sprintf("hosts %s and %s cannot reach each other's cluster ports", next.Name, name)
	}
	return ""
}

// externalObstacle reports an external etcd that would lose its majority with this machine. It can judge only
// a configuration that lists the members, under the addresses of their hosts.
func (h *host) externalObstacle(downEndpoints []string) string {
	c := h.Started.Cluster
	self, _ := c.This() // it succeeded at startup
	var local, down int
	for _, endpoint := range c.Etcd.URLs {
		if slices.Contains(downEndpoints, strings.TrimRight(endpoint, "/")) {
			down++
		} else if u, err := url.Parse(endpoint); err == nil && h.addresses.ListenHost(u.Hostname()) == h.addresses.ListenHost(self.Address.Host) {
			local++
		}
	}
	if n := len(c.Etcd.URLs); local == 1 && down > 0 && n-local-down <= n/2 {
		return "etcd has no majority without its member on host " + h.name
	}
	return ""
}
