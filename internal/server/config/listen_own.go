package config

// The key own-address-only: where a host listens instead of on all interfaces.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// listenLimited listens on a. If limit is not nil, a wildcard stands for the local host's own address and loopback.
// The listener reports the first of the two.
func (a Address) listenLimited(ctx context.Context, limit *Cluster) (net.Listener, error) {
	if limit == nil || a.Path != "" || !isWildcard(a.Host) {
		return a.Listen(ctx)
	}
	host, err := limit.ownHost(hostaddr.From(ctx))
	if err != nil {
		return nil, withoutOwnAddress(err)
	}
	own := Address{Host: host, Port: a.Port}
	loopback := Address{Host: "localhost", Port: a.Port}
	if a.Host == anyIPv4 {
		loopback.Host = "127.0.0.1"
	}
	if slices.Contains([]string{"localhost", "127.0.0.1", "::1"}, own.Host) {
		return loopback.Listen(ctx)
	}
	first, err := own.Listen(ctx)
	switch {
	case noSuchAddress(err), errtype.Is[*net.DNSError](err):
		return nil, withoutOwnAddress(err)
	case err != nil:
		return nil, err
	}
	loopback.Port = first.Addr().(*net.TCPAddr).Port
	second, err := loopback.Listen(ctx)
	if err != nil {
		return nil, errors.Join(err, first.Close())
	}
	return mergeListeners(first, second), nil
}

// ownHost returns the local host's address, or the one that the key listen gives instead.
func (c *Cluster) ownHost(names *hostaddr.Cache) (string, error) {
	self, err := c.This()
	if err != nil {
		return "", err
	}
	configured := c.listenAddress(self).Host
	if isWildcard(configured) {
		configured = self.Address.Host
	}
	resolved := names.ListenHost(configured)
	if isLoopbackName := resolved != configured && isLocal(resolved, nil); !isLoopbackName {
		return resolved, nil
	}
	// Debian resolves the machine's own name to loopback, so only the other hosts show which network is meant.
	var remote []string
	for _, h := range c.Hosts {
		if host := names.ListenHost(h.Address.Host); !isLocal(host, nil) {
			remote = append(remote, host)
		}
	}
	if len(remote) == 0 {
		return resolved, nil
	}
	host, err := addressInSubnetOf(remote)
	if err != nil {
		return "", fmt.Errorf("%s resolves to loopback: %w", configured, err)
	}
	return host, nil
}

// addressInSubnetOf returns this machine's address in the subnet of one of hosts. Routes do not count, because the
// default route leads to the public network while the private one is down.
func addressInSubnetOf(hosts []string) (string, error) {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return "", err
	}
	for _, host := range hosts {
		for _, a := range own {
			if subnet, ok := a.(*net.IPNet); ok && subnet.Contains(net.ParseIP(host)) {
				return subnet.IP.String(), nil
			}
		}
	}
	return "", errors.New("no other host is known to be in a subnet of this machine")
}

// withoutOwnAddress explains an error that means that this machine does not have its host's address.
func withoutOwnAddress(err error) error {
	return fmt.Errorf("%s: %w; set listen in <cluster> to this machine's IP address, or remove %[1]s to serve all interfaces",
		ownAddressOnlyKey, err)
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
