package config

import (
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
)

// startDelay is how long a host that starts waits for preferred hosts to announce themselves.
const startDelay = 3 * time.Second

// Candidate returns the name and the configured election settings of h. A host without a priority is a
// fallback if it has no backend with the role full: every read and commit would cross the network, which
// for an asynchronous backend is usually a slow one.
//
// These settings are not part of [Config.Digest]. Each host announces its own, so they can be changed,
// or introduced by an upgrade, one host at a time.
func (c *Config) Candidate(h Host) cluster.Host {
	full := slices.ContainsFunc(c.Storages, func(s Storage) bool {
		m, ok := s.Kind.(*Mirror)
		return ok && slices.ContainsFunc(m.Members, func(b Storage) bool { return b.Host == h.Name && b.Role == raidstorage.RoleFull })
	})
	return cluster.Host{Name: h.Name, Priority: h.Priority, Fallback: h.Priority == 0 && !full, NeverLeads: h.NeverLead}
}

// StartDelay returns [cluster.Config.StartDelay] for h: zero unless another host is preferred.
func (c *Config) StartDelay(h Host) time.Duration {
	me := c.Candidate(h)
	if slices.ContainsFunc(c.Cluster.Hosts, func(other Host) bool { return !other.NeverLead && c.Candidate(other).Outranks(me) }) {
		return startDelay
	}
	return 0
}
