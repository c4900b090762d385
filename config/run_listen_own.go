package config

// The key own-address-only: where a host listens instead of on all interfaces.

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/zeoraid/raidstorage/internal/setup/hostaddr"
)

// listenLimited listens on a. If limit is not nil, a wildcard stands for the local host's own address and loopback.
// The listener reports the first of the two.
func (a Address) listenLimited(ctx context.Context, limit *Cluster) (net.Listener, error) {
	if limit == nil || a.Path != "" || !isWildcard(a.Host) {
		return a.Listen(ctx)
	}
	self, err := limit.This()
	if err != nil {
		return nil, err
	}
	own := Address{Host: limit.ownHost(hostaddr.From(ctx), self), Port: a.Port}
	loopback := Address{Host: "localhost", Port: a.Port}
	if a.Host == anyIPv4 {
		loopback.Host = "127.0.0.1"
	}
	if slices.Contains([]string{"localhost", "127.0.0.1", "::1"}, own.Host) {
		return loopback.Listen(ctx)
	}
	first, err := own.Listen(ctx)
	if err != nil {
		return nil, err
	}
	loopback.Port = first.Addr().(*net.TCPAddr).Port
	second, err := loopback.Listen(ctx)
	if err != nil {
		return nil, errors.Join(err, first.Close())
	}
	return mergeListeners(first, second), nil
}

// ownHost returns this machine's address in the network of the cluster. That is the address of the cluster port,
// unless the port is on all interfaces, as behind NAT, or its name resolves to loopback, as on Debian. Then it is
// the address from which this machine reaches the hosts.
func (c *Cluster) ownHost(names *hostaddr.Cache, self Host) string {
	configured := c.listenAddress(self).Host
	resolved := names.ListenHost(configured)
	isLoopbackName := resolved != configured && isLocal(resolved, nil)
	if !isWildcard(configured) && !isLoopbackName {
		return resolved
	}
	for _, h := range slices.Concat([]Host{self}, c.Hosts) {
		source := sourceAddress(names.ListenHost(h.Address.Host), h.Address.Port)
		if source.IsValid() && !source.IsLoopback() {
			return source.String()
		}
	}
	return names.ListenHost(self.Address.Host)
}

// sourceAddress returns the local address of the route to an IP address, or the zero value. It sends nothing.
func sourceAddress(host string, port int) netip.Addr {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return netip.Addr{}
	}
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, uint16(port))))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}

// isWildcard reports whether a listener on host is on all interfaces.
func isWildcard(host string) bool {
	ip, _ := netip.ParseAddr(host)
	return host == "" || ip.IsUnspecified()
}

// withoutHosts returns a copy of c whose <zeo> and <admin> do not refer to the hosts, which a reload may change.
func (c Config) withoutHosts() Config {
	if c.Server.OwnAddressIn != nil {
		c.Server.OwnAddressIn = new(Cluster)
	}
	if c.Admin.OwnAddressIn != nil {
		c.Admin.OwnAddressIn = new(Cluster)
	}
	return c
}
