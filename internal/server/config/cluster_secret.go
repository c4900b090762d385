package config

import (
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

const clientCertificatesKey = "client-certificates"

// memberPorts is the number of ports after the cluster port that an embedded etcd member uses. The last
// one serves its clients.
const memberPorts = 2

// secretFile reads the key secret-file.
func (b *builder) secretFile(s *section, v *Cluster) {
	pos, given := s.path("secret-file", &v.SecretFile)
	if !given {
		return
	}
	var err error
	if v.Secrets, err = hostkey.Read(v.SecretFile); err != nil {
		s.fault(pos, "secret-file: %v; all hosts need the same file, which zeoraid init creates", err)
	} else {
		b.checkPrivate(pos, "secret-file: the file", v.SecretFile)
	}
}

// checkMembers checks that the hosts can run embedded etcd members.
func (b *builder) checkMembers(pos Pos, v *Cluster) {
	for i, h := range v.Hosts {
		if h.Address.Port > math.MaxUint16-memberPorts {
			b.l.faults.add(pos, fmt.Sprintf("host %s: etcd needs the two ports after the cluster port %d; choose a lower one", h.Name, h.Address.Port), "")
		}
		for _, other := range v.Hosts[:i] {
			gap := max(h.Address.Port-other.Address.Port, other.Address.Port-h.Address.Port)
			if h.Address.Host == other.Address.Host && 0 < gap && gap <= memberPorts {
				b.l.faults.add(pos, fmt.Sprintf("hosts %s and %s: etcd needs the two ports after each cluster port; choose ports that differ by at least 3", other.Name, h.Name), "")
			}
		}
	}
	if len(v.Hosts) == 2 {
		b.warnings.add(pos, "with two hosts, etcd loses its quorum when either is lost, so there is no failover; add a witness: a <host> with never-lead true and no backend", "")
	}
}

// clientCertificates gives the server the cluster's secrets, if it needs them.
func (b *builder) clientCertificates(zeo *node) {
	c := b.config
	if !c.Server.ClientCertificates {
		return
	}
	pos := zeo.first(clientCertificatesKey).pos
	switch {
	case c.Server.TLS != nil:
		b.l.faults.add(pos, clientCertificatesKey+": <ssl> in <zeo> already requires certificates; remove one of the two", "")
	case c.Cluster == nil || c.Cluster.SecretFile == "":
		b.l.faults.add(pos, clientCertificatesKey+": this key requires secret-file in <cluster>; without one, use <ssl>", "")
	default:
		c.Server.Secrets = c.Cluster.Secrets
	}
}

// derivedTLS returns the configuration for both ends of a connection between hosts.
func (c *Cluster) derivedTLS() (*tls.Config, error) {
	config, err := c.issueTLS()
	if err != nil {
		return nil, err
	}
	return c.bindToStore(config), nil
}

// issueTLS issues a certificate, which costs as much as a handshake.
func (c *Cluster) issueTLS() (*tls.Config, error) {
	return hostkey.Secrets(c.Secrets).TLS(hostkey.Host)
}

// bindToStore returns config, restricted to the hosts of this host's current etcd store (rule J8).
func (c *Cluster) bindToStore(config *tls.Config) *tls.Config {
	if c.Store == nil {
		return config
	}
	config = config.Clone()
	config.ServerName = hostkey.NameFor(c.Store())
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !hostkey.Admits(c.Store(), hello.ServerName) {
			return nil, errors.New("the other host belongs to another etcd store")
		}
		return nil, nil
	}
	return config
}

// embeddedElection returns the leader lock in the members of the listed hosts. It prefers the local one.
func (c *Cluster) embeddedElection(opts etcd.Options) (_ cluster.Election, err error) {
	for _, h := range c.Hosts {
		at := len(opts.Endpoints)
		if h.Name == c.Self {
			at = 0
		}
		opts.Endpoints = slices.Insert(opts.Endpoints, at, "https://"+Address{Host: h.Address.Host, Port: h.Address.Port + memberPorts}.String())
	}
	if opts.TLS, err = c.derivedTLS(); err != nil {
		return nil, err
	}
	return etcd.New(opts)
}
