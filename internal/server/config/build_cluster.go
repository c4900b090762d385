package config

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Limits of a cluster. etcd grants no lease shorter than 2 s.
const (
	minLease     = 2 * time.Second
	maxLease     = time.Minute
	defaultLease = 3 * time.Second
	maxEtcdURLs  = 16
	maxName      = 64
	maxPriority  = 1000

	// clusterQueueSize is the default of invalidation-queue-size in a cluster. It is large, so that
	// clients that reconnect some time after a failover need not drop their caches.
	clusterQueueSize = 10_000
)

const ownAddressOnlyKey = "own-address-only"

// cluster reads a <cluster>. It must run before the storages are read, because backends refer to
// its hosts.
func (b *builder) cluster(n *node) *Cluster {
	s := b.section(n)
	defer s.end()
	v := &Cluster{Name: cmp.Or(n.name, "main"), Lease: defaultLease}
	b.checkName(n.pos, "the name of <cluster>", v.Name)
	b.secretFile(s, v)
	b.etcd(s, v)
	s.duration("lease", &v.Lease, parseInterval, minLease, maxLease)
	standbysServe := true
	_, given := s.boolean("standbys-serve", &standbysServe)
	v.LeaderOnly, v.AlwaysServe = !standbysServe, given && standbysServe
	s.boolean(ownAddressOnlyKey, &b.ownAddressOnly)
	var listen Address
	parseListen := func(text string) (Address, error) { return parseAddress(text, "") }
	if pos, ok := read(s, "listen", &listen, parseListen); ok && listen.Path != "" {
		s.fault(pos, "listen: other hosts cannot connect to a Unix socket; write an IP address, such as 0.0.0.0")
	} else if ok {
		v.ListenAddress = &listen
	}
	if n := s.only("ssl"); n != nil {
		v.TLS = b.tls(n, mutualServer)
		if v.SecretFile != "" {
			s.fault(n.pos, "<ssl>: secret-file already provides the certificates of the hosts; remove one of the two")
		}
	}
	hosts := s.sections("host")
	if len(hosts) == 0 {
		s.fault(n.pos, "%s has no hosts; add a section such as <host one> with an address for each machine", s.title())
	}
	for _, h := range hosts {
		v.Hosts = append(v.Hosts, b.host(h, v.Hosts))
	}
	if len(hosts) > 0 && !slices.ContainsFunc(v.Hosts, func(h Host) bool { return !h.NeverLead }) {
		s.fault(n.pos, "%s: every host has never-lead, so no host could serve clients", s.title())
	}
	if v.Embedded() {
		b.checkMembers(n.pos, v)
	}
	v.Self = b.localHost(n.pos, v)
	return v
}

func (b *builder) etcd(s *section, c *Cluster) {
	v := &c.Etcd
	if c.SecretFile == "" {
		s.require("etcd")
	}
	for _, e := range s.all("etcd") {
		for text := range strings.FieldsSeq(e.value) {
			u, err := url.Parse(text)
			switch {
			case err != nil || !isEtcdURL(u):
				s.fault(e.pos, "etcd: %s is not a valid etcd URL; write it as http://HOST:2379, and separate several URLs with spaces", quote(text))
			case len(v.URLs) == maxEtcdURLs:
				s.fault(e.pos, "etcd: there are more than %d addresses", maxEtcdURLs)
				return
			default:
				v.URLs = append(v.URLs, u.Scheme+"://"+u.Host)
			}
		}
		if !e.bad && strings.TrimSpace(e.value) == "" {
			s.fault(e.pos, "etcd: the value is empty")
		}
	}
	userPos, user := s.text("etcd-user", &v.User)
	passwordPos, password := s.path("etcd-password-file", &v.PasswordFile)
	switch {
	case user && !password:
		s.fault(userPos, "etcd-user: the key etcd-password-file is missing; set it to the path of a file that contains the password")
	case user && c.Embedded():
		s.fault(userPos, "etcd-user: the key etcd is missing; the embedded etcd needs no user")
	case password && !user:
		s.fault(passwordPos, "etcd-password-file: the key etcd-user is missing")
	}
	b.checkPrivate(passwordPos, "etcd-password-file: the file", v.PasswordFile)
	etcdTLS(s, v)
}

// isEtcdURL reports whether u names an HTTP server and nothing else.
func isEtcdURL(u *url.URL) bool {
	isHTTP := u.Scheme == "http" || u.Scheme == "https"
	hasOtherParts := u.User != nil || strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != ""
	return isHTTP && u.Host != "" && !hasOtherParts
}

// etcdTLS reads the keys for https endpoints and checks their files.
func etcdTLS(s *section, v *Etcd) {
	tlsConfig := slices.ContainsFunc(v.URLs, func(u string) bool { return strings.HasPrefix(u, "https:") })
	if pos, ok := s.path("etcd-ca", &v.CA); ok {
		if _, err := loadCertPool(v.CA); err != nil {
			s.fault(pos, "etcd-ca: %v", err)
		}
		if !tlsConfig {
			s.fault(pos, "etcd-ca: no address in etcd begins with https://")
		}
	}
	keyPos, key := s.path("etcd-key", &v.Key)
	pos, certificate := s.path("etcd-certificate", &v.Certificate)
	if !certificate {
		if key {
			s.fault(keyPos, "etcd-key: the key etcd-certificate is missing")
		}
		return
	}
	if _, err := loadCredentials(v.Certificate, v.Key, ""); err != nil {
		s.fault(pos, "etcd-certificate: %v", err)
	}
	if !tlsConfig {
		s.fault(pos, "etcd-certificate: no address in etcd begins with https://")
	}
}

// host reads a <host>. before holds the hosts that precede it.
func (b *builder) host(n *node, before []Host) Host {
	s := b.section(n)
	defer s.end()
	v := Host{Name: n.name}
	if n.name == "" {
		s.fault(n.pos, "a <host> must have a name, as in <host one>")
	} else {
		b.checkName(n.pos, "the name of a <host>", n.name)
	}
	s.require("address")
	if pos, ok := read(s, "address", &v.Address, parseAdvertised); ok {
		if i := slices.IndexFunc(before, func(h Host) bool { return h.Address == v.Address }); i >= 0 {
			s.fault(pos, "address: already used by host %s", before[i].Name)
		}
	}
	var zeo, admin Address
	if _, ok := read(s, "zeo", &zeo, parseAdvertised); ok {
		v.ZEO = &zeo
	}
	if _, ok := read(s, "admin", &admin, parseAdvertised); ok {
		v.Admin = &admin
	}
	s.integer("priority", &v.Priority, 1, maxPriority)
	if pos, _ := s.boolean("never-lead", &v.NeverLead); v.NeverLead && v.Priority != 0 {
		s.fault(pos, "never-lead: the host also has a priority; remove one of the two keys")
	}
	return v
}

// parseAdvertised parses an address that other machines must be able to connect to.
func parseAdvertised(text string) (Address, error) {
	a, err := parseAddress(text, "")
	if err != nil {
		return a, err
	}
	ip, ipErr := netip.ParseAddr(a.Host)
	if a.Path != "" || a.Port == 0 || a.Host == "" || ipErr == nil && ip.IsUnspecified() {
		return a, fmt.Errorf("%s is not an address that other hosts can connect to; write it as HOST:PORT", quote(text))
	}
	return a, nil
}

// localHost returns the name of this host, from the options, the environment or the machine's
// addresses.
func (b *builder) localHost(pos Pos, v *Cluster) string {
	name, what := lower(b.l.host), "-host"
	if name == "" {
		env, _ := b.l.getenv("HOST")
		name, what = lower(strings.TrimSpace(env)), "HOST in the environment"
	}
	if name == "" {
		own, _ := net.InterfaceAddrs() // Cluster.This reports the error to the commands that need a host name
		return v.detectHost(own)
	}
	if !slices.Contains(v.names(), name) {
		b.l.faults.unknown(pos, fmt.Sprintf("%s: there is no host %s in <cluster>", what, quote(name)), name, v.names())
		b.l.faults.unknownHosts = append(b.l.faults.unknownHosts, name)
	}
	return name
}

// checkName rejects a name that is not a single plain word. Names are embedded in etcd keys and in
// lines of the cluster protocol.
func (b *builder) checkName(pos Pos, what, name string) {
	odd := func(r rune) bool { return !isNameChar(r) }
	if strings.ContainsFunc(name, odd) || len(name) > maxName || strings.Trim(name, ".") == "" {
		b.l.faults.add(pos, fmt.Sprintf("%s must consist of at most %d letters, digits and the characters - _ . but is %s", what, maxName, quote(name)), "")
	}
}

// backendHost reads the key host of a backend.
func (b *builder) backendHost(s *section) {
	v := b.current
	if b.config.Cluster == nil {
		for _, e := range s.keys {
			if e.key == "host" {
				s.fault(e.pos, "host: this key requires a <cluster> section")
				s.known = append(s.known, "host")
			}
		}
		return
	}
	names := b.config.Cluster.names()
	pos, given := read(s, "host", &v.Host, func(text string) (string, error) { return lower(text), nil })
	switch {
	case !given:
		s.fault(s.pos, "%s needs the key host, which names the host of this backend; %s", s.title(), suggest("", names))
	case !slices.Contains(names, v.Host):
		b.l.faults.unknown(pos, fmt.Sprintf("host: there is no host %s in <cluster>", quote(v.Host)), v.Host, names)
		b.l.faults.unknownHosts = append(b.l.faults.unknownHosts, v.Host)
	}
}

// onOtherHost reports whether the current storage is, or may be, on another host.
func (b *builder) onOtherHost() bool {
	return b.config.Cluster != nil && b.mirrorDepth > 0 && b.current.Host != b.config.Cluster.Self
}

// requireAbsolute rejects a relative path in a cluster. All hosts read the same file, and a path is
// part of a backend's identity, so it must mean the same on each host.
func (b *builder) requireAbsolute(s *section, key string) {
	if b.config.Cluster == nil || b.mirrorDepth == 0 {
		return
	}
	for _, e := range s.keys {
		if e.key == key && !e.bad && e.value != "" && !filepath.IsAbs(e.value) {
			s.fault(e.pos, "%s: %s must be an absolute path, so that it means the same on every host of the cluster", key, quote(e.value))
		}
	}
}

// checkExportable reports whether a section can be a backend here, and records a fault if not. In a
// cluster, its host must be able to export it to the leader.
func (b *builder) checkExportable(n *node) bool {
	kinds := []string{"filestorage", "zeoclient", "clientstorage", "mappingstorage"}
	if b.config.Cluster == nil || slices.Contains(kinds, n.typ) {
		return true
	}
	b.l.faults.add(n.pos, fmt.Sprintf("<%s> cannot be a backend in a <cluster>; use a <filestorage> with path and blob-dir, or a <zeoclient>", n.typ), "")
	return false
}

// checkCluster rejects storages that a cluster cannot serve.
func (b *builder) checkCluster(n *node) {
	if n == nil {
		return
	}
	for _, v := range b.config.Storages {
		m, ok := v.Kind.(*Mirror)
		if !ok {
			b.l.faults.add(v.Pos, fmt.Sprintf("storage %s: only a <raidstorage> can be served by a <cluster>; use a separate server for other storages", quote(v.Name)), "")
			continue
		}
		b.checkName(v.Pos, "the name of a <raidstorage> in a cluster", v.Name)
		for _, backend := range m.Members {
			b.checkName(backend.Pos, "the name of a backend in a cluster", backend.Name)
		}
	}
	if len(b.config.Storages) == 0 {
		b.l.faults.add(n.pos, "<cluster> has nothing to serve; add a top-level <raidstorage> whose backends name the cluster's hosts", "")
	}
}
