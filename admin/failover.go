package admin

import (
	"cmp"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/succession"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// noFailover returns [Cluster.NoFailover] and [Cluster.NoFailoverByConfig]. What needs attention takes
// precedence over what the operator has chosen.
func (s *Server) noFailover(st cluster.Status, c *Cluster) (reason string, byConfig bool) {
	reason, byConfig = s.leaderObstacle(st, c)
	host, ok := s.cfg.Cluster.(interface{ CriticalHost() (string, bool) })
	if isFault := reason != "" && !byConfig; isFault || !ok {
		return reason, byConfig
	}
	critical, misplaced := host.CriticalHost()
	if misplaced {
		return critical, false
	}
	reason = cmp.Or(reason, critical)
	return reason, reason != ""
}

// leaderObstacle returns why commits would not resume by themselves after the loss of this host, the
// leader, or "". byConfig reports that they would not even if all hosts were healthy.
func (s *Server) leaderObstacle(st cluster.Status, c *Cluster) (reason string, byConfig bool) {
	standby, byConfig := standbyObstacle(st, c)
	if byConfig {
		return standby, true
	}
	var backends, other string
	for _, name := range s.mirrorNames() {
		reason, byConfig := backendObstacle(succession.Of(name, s.entry(name).mirror), st, c)
		if byConfig {
			return reason, true
		}
		backends = cmp.Or(backends, reason)
	}
	if host, ok := s.cfg.Cluster.(interface{ FailoverObstacle() string }); ok {
		other = host.FailoverObstacle()
	}
	if c.EtcdObstacle != "" || st.Err != "" || st.LeaseLeft <= 0 { // the list of hosts may be stale
		return cmp.Or(other, c.EtcdObstacle, "host "+c.Leader+" cannot reach etcd"), false
	}
	if reason := cmp.Or(standby, backends); reason != "" {
		return reason, false
	}
	return other, other == present.TwoVoters
}

// standbyObstacle returns why no other host could become the leader, or "".
func standbyObstacle(st cluster.Status, c *Cluster) (reason string, byConfig bool) {
	var faults, settings []string
	for _, h := range c.Hosts {
		outdated := slices.ContainsFunc(st.Hosts, func(v cluster.Host) bool { return v.Name == h.Name && v.Outdated != "" })
		isTooOld := slices.ContainsFunc(st.Hosts, func(v cluster.Host) bool { return v.Name == h.Name && v.IsTooOld() })
		switch host := "host " + h.Name; {
		case h.Name == c.Leader:
		case isTooOld:
			faults = append(faults, h.Fault)
		case h.State == neverLeads && !outdated:
			settings = append(settings, host+" is configured never to lead")
		case h.State == neverLeads, h.State == otherConfiguration:
			faults = append(faults, host+" has a different configuration")
		case h.State == offline:
			faults = append(faults, host+" is down")
		case h.Fault != "":
			faults = append(faults, host+" cannot serve clients")
		default:
			return "", false
		}
	}
	return cmp.Or(present.Join(faults), present.Join(settings), "the cluster has only one host"), len(faults) == 0
}

// backendObstacle returns why a mirror could not commit without the leader's backends, or "".
func backendObstacle(m succession.Mirror, st cluster.Status, c *Cluster) (reason string, byConfig bool) {
	access := func(b raidstorage.BackendStatus) succession.Access {
		host := backendHost(m.Name, b.Name, b.Place, st, c)
		a := succession.Access{Host: host.Name, Excluded: host.Name == c.Leader}
		if host.State == offline {
			a.Blocked = "host " + host.Name + " is down"
		}
		return a
	}
	configured := 0
	for _, b := range m.Backends {
		if isFull := b.Role == raidstorage.RoleFull || b.Configured == raidstorage.RoleFull; isFull && !access(b).Excluded {
			configured++
		}
	}
	if need := max(m.WriteQuorum, m.StartQuorum, 1); configured < need {
		return present.TooFewWithout(c.Leader, m.Name, configured, need), true
	}
	return m.Obstacle(access), false
}

// backendHost returns the host of a backend, or the zero value if it is unknown. A host that is down
// announces no backends, but package config ends their places with its name.
func backendHost(mirror, backend, place string, st cluster.Status, c *Cluster) ClusterHost {
	var exporter ClusterHost
	for _, h := range c.Hosts {
		if strings.HasSuffix(place, present.OnHost(h.Name)) {
			return h
		}
		exportsIt := func(v cluster.Host) bool { return v.Name == h.Name && slices.Contains(v.Lends, mirror+"/"+backend) }
		if slices.ContainsFunc(st.Hosts, exportsIt) {
			exporter = h
		}
	}
	return exporter
}

// backendHosts returns the hosts of m's backends, by backend name. It is nil outside a cluster.
func (s *Server) backendHosts(m Mirror, c *Cluster) map[string]ClusterHost {
	if c == nil {
		return nil
	}
	st, hosts := s.cfg.Cluster.Status(), make(map[string]ClusterHost)
	for _, b := range m.Backends {
		hosts[b.Name] = backendHost(m.Name, b.Name, b.Place, st, c)
	}
	return hosts
}

// lostWith reports whether b is out of service because its host is down.
func (b Backend) lostWith(host ClusterHost) bool {
	return host.State == offline && (b.State == present.Failed || b.State == present.Suspect)
}
