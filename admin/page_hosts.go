package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// clusterView is the top of a cluster's page: the most important problem, and the hosts.
type clusterView struct {
	Tone  present.Tone
	Head  string
	Lead  string
	Notes []string
	Hosts []hostView // the leader first, and hosts without backends last
}

type hostView struct {
	ClusterHost
	Tone     present.Tone
	Role     string
	Next     string // advice for the operator
	Clients  string // empty if unknown
	Backends []backendView
}

// clusterViewOf describes the cluster of st. mirrors is empty except on the leader.
func clusterViewOf(st Status, mirrors []mirrorView, clients *clientCounts) *clusterView {
	c := st.Cluster
	v := &clusterView{Tone: present.OK, Head: "Host " + plain(c.Leader) + " is the leader", Hosts: hostViews(c, mirrors, clients)}
	switch cluster.Role(c.Role) {
	case cluster.Leads:
		v.Lead = fmt.Sprintf("Host %s has been the leader for %s, in term %d.",
			plain(c.Leader), present.Duration(st.Time.Sub(c.Led)), c.Term)
		if c.NoFailover == "" {
			v.Lead += " Commits would resume without it."
		}
		if len(mirrors) > 0 {
			v.Tone, v.Head = clusterHeadline(c, worstMirror(mirrors))
		}
	case cluster.StandsBy:
		v.Tone, v.Lead = present.Neutral, "Mirror status is unavailable here: "+plain(c.Reason)+"."
	case cluster.TakingOver:
		v.Tone, v.Head, v.Lead = present.Busy, fmt.Sprintf("Host %s is taking over", plain(c.Host)), "Clients wait until it has opened the backends."
		if c.PreviousFailure != "" {
			v.Lead += " Previous attempt: " + plain(c.PreviousFailure) + "."
		}
	default:
		v.Tone, v.Head, v.Lead = present.Bad, "No leader", "The database is unavailable: "+plain(c.Reason)+"."
	}
	warning := c.EtcdWarning
	if c.NoFailover != "" {
		v.Notes = append(v.Notes, sentence("failover is not possible: "+c.NoFailover))
		warning = cmp.Or(c.EtcdBrief, warning)
	}
	if c.Role == string(cluster.Leads) {
		warning = cmp.Or(warning, c.Error)
	}
	if warning != "" && warning != c.NoFailover {
		v.Notes = append(v.Notes, sentence(warning))
	}
	return v
}

// clusterHeadline names the most important problem that the leader knows.
func clusterHeadline(c *Cluster, worst mirrorView) (present.Tone, string) {
	var lost []string
	for _, h := range c.Hosts {
		if h.State == offline {
			lost = append(lost, plain(h.Name))
		}
	}
	switch {
	case len(lost) > 0 && worst.Tone != present.Bad:
		return present.Warn, capitalize(hostsAreDown(lost))
	case worst.Tone != present.OK:
	case c.NoFailover != "" && !c.NoFailoverByConfig:
		return present.Warn, "Operational, but without failover"
	case c.EtcdWarning != "":
		return present.Warn, "Operational, but etcd needs attention"
	}
	return worst.Tone, worst.Summary
}

func hostsAreDown(names []string) string {
	return fmt.Sprintf("%s %s %s down", present.Form(len(names), "host", "hosts"), present.Join(names), are(len(names)))
}

func hostViews(c *Cluster, mirrors []mirrorView, clients *clientCounts) (all []hostView) {
	for _, h := range c.Hosts {
		v := hostView{ClusterHost: h, Tone: hostTone(h), Role: h.DisplayState()}
		for _, m := range mirrors {
			for _, b := range m.Backends {
				if len(mirrors) > 1 {
					b.Label = m.Name + "/" + b.Label
				}
				if b.host == h.Name {
					v.Backends = append(v.Backends, b)
				}
			}
		}
		switch {
		case h.State == offline && h.Name != c.Host:
			v.Next = sentence(present.StartHost(h.Name))
		case h.State == otherConfiguration:
			v.Next = "If this lasts, install the leader's configuration file on it and restart it."
		case h.State == neverLeads && len(mirrors) > 0 && len(v.Backends) == 0:
			v.Role = "witness"
		}
		if n := clients.ofHost(h.Name, c); clients != nil && (n > 0 || h.State != offline) {
			v.Clients = groupDigits(n)
		}
		all = append(all, v)
	}
	rank := func(v hostView) int {
		if v.Name == c.Leader {
			return 2
		}
		return min(1, len(v.Backends))
	}
	slices.SortStableFunc(all, func(a, b hostView) int { return rank(b) - rank(a) })
	return all
}

// hostTone returns the severity of a host's state.
func hostTone(h ClusterHost) present.Tone {
	switch {
	case h.State == offline || h.Fault != "":
		return present.Bad
	case h.State == otherConfiguration:
		return present.Warn
	case h.State == string(cluster.TakingOver):
		return present.Busy
	}
	return present.OK
}

// clientCounts holds the numbers of clients of all hosts. It is immutable.
type clientCounts struct {
	at        time.Time
	byStorage map[string]int64
	byGateway map[string]int64 // by zeoserver.Client.Host
}

// ofHost returns the number of a host's clients, including those behind its proxies. n may be nil.
func (n *clientCounts) ofHost(name string, c *Cluster) (sum int64) {
	if n == nil {
		return 0
	}
	for gateway, count := range n.byGateway {
		if gateway == name || name == c.Host && !slices.ContainsFunc(c.Hosts, func(h ClusterHost) bool { return h.Name == gateway }) {
			sum += count
		}
	}
	return sum
}

const (
	// countWait is how long a page waits for the other hosts to report their clients.
	countWait = 100 * time.Millisecond
	// maxCountAge is how long a page may show the previous numbers instead.
	maxCountAge = 30 * time.Second
)

// clientCounter counts clients in the background, because a host that has just died delays the list.
type clientCounter struct {
	mu     sync.Mutex // guards the fields below; taken after Server.mu
	latest *clientCounts
	done   chan struct{} // closed when the running count ends; nil if none is running
}

// countClients returns recent numbers of a cluster's clients, or nil if there are none yet.
func (s *Server) countClients(ctx context.Context) *clientCounts {
	if s.cfg.Cluster == nil || s.cfg.ZEO == nil {
		return nil
	}
	select {
	case <-s.startCount():
	case <-time.After(countWait):
	case <-ctx.Done():
	}
	s.counter.mu.Lock()
	defer s.counter.mu.Unlock()
	if n := s.counter.latest; n != nil && s.cfg.Clock().Sub(n.at) <= maxCountAge {
		return n
	}
	return nil
}

// startCount starts a count unless one is running, and returns clientCounter.done.
func (s *Server) startCount() <-chan struct{} {
	c := &s.counter
	s.mu.Lock()
	defer s.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done != nil || s.closing {
		return c.done
	}
	c.done = make(chan struct{})
	s.running.Go(func() {
		n := &clientCounts{at: s.cfg.Clock(), byStorage: make(map[string]int64), byGateway: make(map[string]int64)}
		for _, client := range s.cfg.ZEO.Clients() {
			name, _, _ := strings.Cut(client.Storage, "@") // a historical view counts for its mirror
			n.byStorage[name]++
			n.byGateway[client.Host]++
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		close(c.done)
		c.latest, c.done = n, nil
	})
	return c.done
}
