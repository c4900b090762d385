package config

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

// sharedAddress returns a ZEO address that this host appears to share with another, or "". A wrong
// guess in this direction costs only the service of standbys, so it decides the doubtful cases.
func (b *builder) sharedAddress() string {
	c := b.config.Cluster
	if c == nil || c.LeaderOnly || c.AlwaysServe {
		return ""
	}
	self, err := c.This()
	if err != nil {
		return ""
	}
	own, _ := net.InterfaceAddrs() // without them, the configured addresses decide
	for _, other := range c.Hosts {
		if other.Name == self.Name {
			continue
		}
		if self.ZEO != nil && other.ZEO != nil && *self.ZEO == *other.ZEO {
			return self.ZEO.String()
		}
		pair := hostPair{self, other, self.Address.Host == other.Address.Host || isLocal(other.Address.Host, own)}
		for _, a := range b.config.Server.Addresses {
			// Hosts advertise only their first address. If another port were equal on one machine, a
			// former leader would keep it from its successor.
			hidden := pair.oneMachine && a.Path == "" && a.Port != b.config.Server.Addresses[0].Port
			if pair.shares(a, !hidden && slices.Contains(b.variableAddresses, a)) {
				return a.String()
			}
		}
	}
	return ""
}

// hostPair is this host and another one.
type hostPair struct {
	self, other Host
	oneMachine  bool
}

// shares reports whether the other host appears to listen on this host's address a too. All hosts read
// the same file, so a can differ between them only if it is variable: it refers to the environment. A
// variable address is trusted where equal values would show in the addresses that the hosts advertise.
func (p hostPair) shares(a Address, variable bool) bool {
	ip, err := netip.ParseAddr(a.Host)
	wildcard := a.Host == "" || err == nil && ip.IsUnspecified()
	switch {
	case a.Path != "":
		return p.oneMachine && !(variable && strings.Contains(a.Path, p.self.Name))
	case a.Port == 0, !p.oneMachine && (wildcard || isLocal(a.Host, nil)):
		return false
	case p.self.ZEO != nil && p.other.ZEO != nil && p.self.ZEO.Port == a.Port && (wildcard || p.self.ZEO.Host == a.Host):
		return wildcard && p.other.ZEO.Port == a.Port
	case wildcard:
		return !variable || p.self.Address.Host != p.other.Address.Host
	case a.Host == p.self.Address.Host && a.Host != p.other.Address.Host:
		return false
	}
	return !variable || p.self.advertised(a) == ""
}

// isLocal reports whether host is a loopback address, or one of own. It resolves no name.
func isLocal(host string, own []net.Addr) bool {
	ip, err := netip.ParseAddr(host)
	return host == "localhost" || err == nil && (ip.IsLoopback() || hasAddress(own, ip))
}

func hasAddress(own []net.Addr, ip netip.Addr) bool {
	return slices.ContainsFunc(own, func(a net.Addr) bool {
		p, err := netip.ParsePrefix(a.String())
		return err == nil && p.Addr().Unmap() == ip.Unmap()
	})
}
