//go:build interop && linux

package failovertests

import (
	"slices"

	"github.com/zeoraid/raidstorage/admin"
)

// The model derives from the injected faults which clients the contract covers. From the product it
// takes only the backends that were in sync before a fault: after a cut link, either side may go on.

// inSync returns the hosts whose backends are all in sync in the status of a leader with a valid lease.
func (s *site) inSync(st status) []*host {
	if st.Cluster.LeaseLeft <= 0 || len(st.Mirrors) < len(databases()) {
		return nil
	}
	hosts := s.replicas()
	for _, mirror := range st.Mirrors {
		hosts = filter(hosts, func(h *host) bool {
			return slices.ContainsFunc(mirror.Backends, func(b admin.Backend) bool { return b.Name == h.backend && b.State == "in sync" })
		})
	}
	return hosts
}

// connected reports whether packets pass in both directions, within the supported time.
func (s *site) connected(a, b node) bool {
	out, back := s.network.fault(link{a, b}), s.network.fault(link{b, a})
	return !out.cut && !back.cut && out.delay+back.delay <= supportedRoundTrip
}

// votes reports whether the host counts towards a majority. A member cannot vote without writing, and
// the contract does not limit the time that a reverted member takes to rejoin.
func (h *host) votes() bool { return h.running() && !h.full && !h.reverted }

// isQuorum reports whether two hosts are a working majority with a write quorum.
func (s *site) isQuorum(pair, inSync []*host) bool {
	writeQuorum := len(s.replicas()) - 1 // one of two, or two of three
	backends := filter(pair, func(h *host) bool { return slices.Contains(inSync, h) })
	return pair[0].votes() && pair[1].votes() && s.connected(pair[0].node, pair[1].node) && len(backends) >= writeQuorum
}

// coveredClients returns the clients that must be able to commit.
func (s *site) coveredClients(inSync []*host) []*client {
	return filter(s.clients, func(c *client) bool {
		return slices.ContainsFunc(s.hosts, func(omitted *host) bool {
			pair := omitted.peers()
			return s.isQuorum(pair, inSync) && s.connected(c.node, pair[0].node) && s.connected(c.node, pair[1].node)
		})
	})
}
