package config

import (
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
)

// Cluster is the <cluster> section. It lists the hosts that serve the same mirrors, with one leader at a
// time.
type Cluster struct {
	Name string // part of the key prefix in etcd
	Etcd Etcd
	// Lease is how long the other hosts wait for an unresponsive leader before they take over.
	Lease time.Duration
	// TLS configures both ends of connections to the cluster ports. Nil means plain TCP. Only the issuer of
	// a certificate is verified, not its name.
	TLS   *TLS
	Hosts []Host // at least one; names and addresses are unique
	// SecretFile names the file with the secret from which all hosts derive their certificates. It
	// replaces TLS. See also [Cluster.Embedded].
	SecretFile string
	// Secrets holds the lines of SecretFile, as [Load] read them, so that a failover needs no disk.
	Secrets []string
	// Store, if not nil, returns the id of the embedded etcd store that this host belongs to, or "". The
	// cluster port then rejects hosts of other stores. The server sets it.
	Store func() string `json:"-"`
	// CheckPeer, if not nil, must succeed before a leader opens a backend at the cluster port with that
	// address, which fences other leaders. The server sets it.
	CheckPeer func(ctx context.Context, address string) error `json:"-"`
	// Dial, if not nil, connects to etcd and to the backends of other hosts. The server sets it.
	Dial func(ctx context.Context, network, address string) (net.Conn, error) `json:"-"`
	// LeaderOnly keeps standbys from serving clients, and AlwaysServe lets them serve even if hosts appear
	// to share a ZEO address. Both are false unless standbys-serve is set. Neither is part of [Config.Digest].
	LeaderOnly, AlwaysServe bool
	// ListenAddress, if not nil, is where the cluster port listens instead of at this host's Address. A
	// zero port stands for the port of that address.
	ListenAddress *Address
	// Self is the name of this host, or empty if it is unknown.
	Self string

	agreed *cluster.Agreed
}

// Agreed returns the configuration that [Config.Following] has applied to c, or nil.
func Agreed(c *Cluster) *cluster.Agreed { return c.agreed }

// Embedded reports whether each host runs an etcd member, on the two ports after its cluster port. Only
// "zeoraid serve" can start such members.
func (c *Cluster) Embedded() bool { return c.SecretFile != "" && len(c.Etcd.URLs) == 0 }

// Etcd holds the endpoints and credentials of etcd.
type Etcd struct {
	URLs         []string // at least one, unless etcd is embedded
	User         string   // empty means no authentication
	PasswordFile string   // contains the password of User; see [ReadPassword]
	CA           string   // PEM file with the CAs that verify etcd; empty means the system's CAs
	// Certificate and Key are PEM files with a client certificate, for an etcd that requires one. Key is empty
	// if the key is in Certificate.
	Certificate, Key string
}

// Host is a <host> of a cluster.
type Host struct {
	Name    string
	Address Address // the cluster port, at which other hosts reach its backends
	// ZEO and Admin are the advertised addresses. If one is nil, it is derived from <zeo> or <admin> and
	// the host part of Address.
	ZEO, Admin *Address
	// Priority orders hosts in an election: the highest wins. 0 is the default; see [Config.Candidate].
	Priority int
	// NeverLead keeps the host out of elections.
	NeverLead bool
}

// This returns the local host. If it is unknown, the error explains how to specify it.
func (c *Cluster) This() (Host, error) {
	if i := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.Name == c.Self }); i >= 0 {
		return c.Hosts[i], nil
	}
	names := c.names()
	if _, err := net.InterfaceAddrs(); err != nil {
		return Host{}, fmt.Errorf("detect which host of the cluster this is: list network addresses: %w; add -host %s, or allow AF_NETLINK in RestrictAddressFamilies of the systemd unit",
			err, names[0])
	}
	return Host{}, fmt.Errorf("cannot detect which host of the cluster this is: none of %s has an IP address unique to this machine; add -host with this machine's name from that list, or set HOST in the environment",
		strings.Join(names, ", "))
}

func (c *Cluster) names() []string {
	var all []string
	for _, h := range c.Hosts {
		all = append(all, h.Name)
	}
	return all
}

// ListenForHosts listens on the cluster port of the local host.
func ListenForHosts(ctx context.Context, c *Cluster) (net.Listener, error) {
	h, err := c.This()
	if err != nil {
		return nil, err
	}
	tlsConfig, err := c.portTLS(true)
	if err != nil {
		return nil, err
	}
	address := c.listenAddress(h)
	if address.Host == anyIPv4 {
		address.Host = "" // in the key listen it includes IPv6, which the other hosts may use
	}
	l, err := address.Listen(ctx)
	if err != nil {
		return nil, fmt.Errorf("cluster port of host %s: %w", h.Name, err)
	}
	if tlsConfig != nil {
		l = tls.NewListener(l, tlsConfig)
	}
	return l, nil
}

func (c *Cluster) listenAddress(self Host) Address {
	if c.ListenAddress == nil {
		return self.Address
	}
	return Address{Host: c.ListenAddress.Host, Port: cmp.Or(c.ListenAddress.Port, self.Address.Port)}
}

// Election returns the leader lock in the configured etcd, without contacting etcd.
func Election(c *Cluster) (cluster.Election, error) {
	opts := etcd.Options{Endpoints: c.Etcd.URLs, Cluster: c.Name, User: c.Etcd.User, Lease: c.Lease, Dial: c.Dial}
	if c.Embedded() {
		return c.embeddedElection(opts)
	}
	if c.Etcd.PasswordFile != "" {
		var err error
		if opts.Password, err = ReadPassword(c.Etcd.PasswordFile); err != nil {
			return nil, fmt.Errorf("etcd-password-file: %w", err)
		}
		opts.RereadPassword = passwordReader(c.Etcd.PasswordFile)
	}
	files, err := loadCredentials(c.Etcd.Certificate, c.Etcd.Key, c.Etcd.CA)
	if err != nil {
		return nil, fmt.Errorf("load TLS files for etcd: %w", err)
	}
	opts.GetTLS = files.client
	return etcd.New(opts)
}

// passwordReader returns a function that reads the password at path, and does not wait for a disk that hangs.
func passwordReader(path string) func(context.Context) (string, error) {
	guard := diskguard.New(path)
	return func(ctx context.Context) (string, error) {
		return diskguard.Call(ctx, guard, diskguard.OptionalTimeout, func() (string, error) { return ReadPassword(path) }, nil)
	}
}

// clientTLS returns the TLS configuration for dialing cluster ports, or nil for plain TCP.
func (c *Cluster) clientTLS() (*tls.Config, error) { return c.portTLS(false) }

// portTLS returns the TLS configuration for one end of a connection to a cluster port, or nil.
func (c *Cluster) portTLS(server bool) (*tls.Config, error) {
	switch {
	case c.SecretFile != "":
		return c.derivedTLS()
	case c.TLS == nil:
		return nil, nil
	}
	tlsConfig, err := c.TLS.config(server)
	if err != nil {
		return nil, fmt.Errorf("<ssl> in <cluster>: %w", err)
	}
	return tlsConfig, nil
}

// Reached returns the addresses that h advertises to ZEO clients and to clients of the admin API. An
// address is empty if it is reachable only from h itself.
func (c *Config) Reached(h Host) (zeo, admin string) {
	from := func(configured *Address, listens Address) string {
		if configured != nil {
			return configured.String()
		}
		return h.advertised(listens)
	}
	zeo = from(h.ZEO, c.Server.Addresses[0])
	if c.Admin.Address != nil {
		admin = from(h.Admin, *c.Admin.Address)
	}
	return zeo, admin
}

// advertised returns the address at which other machines reach h's listener on a, or "" if they
// cannot.
func (h Host) advertised(a Address) string {
	ip, err := netip.ParseAddr(a.Host)
	own, ownErr := netip.ParseAddr(h.Address.Host)
	switch {
	case a.Path != "":
		return ""
	case a.Host == "", err == nil && ip.IsUnspecified():
		a.Host = h.Address.Host
	case a.Host == "localhost", err == nil && ip.IsLoopback():
		if ownErr != nil || !own.IsLoopback() {
			return ""
		}
	}
	return a.String()
}

// detectHost returns the only host whose address is in own, or "". It considers only global unicast
// IP addresses, because a name or a loopback address does not identify a machine.
func (c *Cluster) detectHost(own []net.Addr) string {
	found := ""
	for _, h := range c.Hosts {
		ip, err := netip.ParseAddr(h.Address.Host)
		if err != nil || !ip.IsGlobalUnicast() {
			continue
		}
		if !hasAddress(own, ip) {
			continue
		}
		if found != "" {
			return ""
		}
		found = h.Name
	}
	return found
}

// FetchStatus fetches the status of the named host through its cluster port. See [remote.FetchStatus].
func FetchStatus(ctx context.Context, c *Cluster, host string) ([]byte, error) {
	i := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.Name == host })
	if i < 0 {
		return nil, fmt.Errorf("host %s is not in the configuration", quote(host))
	}
	tlsConfig, err := c.clientTLS()
	if err != nil {
		return nil, err
	}
	return remote.FetchStatus(ctx, c.Hosts[i].Address.String(), tlsConfig)
}
