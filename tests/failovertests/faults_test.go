//go:build interop && linux

package failovertests

import (
	"slices"
	"time"
)

func cut(f *linkFault) { f.cut = true }

func cutEtcd(f *linkFault) { f.etcdCut = true }

// cutFrom drops the packets between the host and others.
func (h *host) cutFrom(others ...*host) {
	h.site.step("cut %s from %v", h, others)
	for _, other := range others {
		h.site.network.changeBoth(h.node, other.node, cut)
	}
}

// cutTowards drops only the packets that the host sends to others.
func (h *host) cutTowards(others ...*host) {
	h.site.step("drop packets from %s to %v", h, others)
	for _, other := range others {
		h.site.network.change(h.node, other.node, cut)
	}
}

// partition splits the site in two. One side has only the host and the given clients.
func (h *host) partition(inside ...*client) {
	s := h.site
	h.cutFrom(h.peers()...)
	s.step("split the clients, with %v on the side of %s", inside, h)
	for _, c := range s.clients {
		for _, other := range s.hosts {
			if slices.Contains(inside, c) != (other == h) {
				s.network.changeBoth(c.node, other.node, cut)
			}
		}
	}
}

func (h *host) nearClients() []*client {
	return filter(h.site.clients, func(c *client) bool { return c.near == h })
}

// blockEtcd drops only etcd's packets between the host and its peers.
func (h *host) blockEtcd() {
	h.site.step("block the etcd ports of %s", h)
	for _, peer := range h.peers() {
		h.site.network.changeBoth(h.node, peer.node, cutEtcd)
	}
}

// delay sets the round-trip time between the host and its peers.
func (h *host) delay(roundTrip time.Duration) {
	h.site.step("set the round trip to %s to %v", h, roundTrip)
	for _, peer := range h.peers() {
		h.site.network.changeBoth(h.node, peer.node, func(f *linkFault) { f.delay = roundTrip / 2 })
	}
}

// dropLargePackets gives the links of the host a smaller MTU than its peers assume, as a misconfigured VPN does.
func (h *host) dropLargePackets() {
	h.site.step("drop large packets to and from %s", h)
	for _, peer := range h.peers() {
		h.site.network.changeBoth(h.node, peer.node, func(f *linkFault) { f.mtu = 1400 })
	}
}

func (h *host) fillDisk() {
	h.site.step("fill the disk of %s", h)
	h.disk.Fill()
	h.full = true
}

func (h *host) freezeDisk() {
	h.site.step("freeze the disk of %s", h)
	h.disk.Freeze()
}

func (s *site) setDNS(mode dnsMode) {
	s.step("set the name server to %s", mode)
	s.dns.mode.Store(mode)
}

// heal ends all faults. It restarts no running server.
func (s *site) heal() {
	s.step("end all faults")
	s.network.heal()
	s.dns.mode.Store(dnsWorking)
	for _, h := range s.hosts {
		h.disk.Resume()
		if h.full {
			h.disk.Free()
			h.full = false
		}
		if !h.running() {
			h.start()
		}
	}
}
