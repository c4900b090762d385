package main

import (
	"cmp"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
)

// port describes an address on which a server listens.
type port struct {
	Address string `json:"address"`
	Purpose string `json:"purpose"` // "zeo", "admin", "cluster" or "etcd"
	// Reach is "network", "machine" for a loopback address, or "socket" for a Unix socket.
	Reach string `json:"reach"`
	// Requires is "nothing", "token", "server's user", "client certificate" or "host certificate".
	Requires string `json:"requires"`
	https    bool   // of the admin API
}

const (
	requiresNothing = "nothing"
	requiresUser    = "server's user" // or root
)

// portsOf lists the ports of the local host, or of all hosts if that is unknown. cfg may be nil.
func portsOf(cfg *config.Config) []port {
	all := []port{}
	if cfg == nil {
		return all
	}
	add := func(a config.Address, purpose string, protected bool, requires string) {
		p := port{a.String(), purpose, reachOf(a), requiresNothing, purpose == "admin" && cfg.Admin.TLS != nil}
		if protected {
			p.Requires = requires
		}
		if !slices.Contains(all, p) {
			all = append(all, p)
		}
	}
	for _, a := range limited(cfg.Server.OwnAddressIn, cfg.Server.Addresses...) {
		add(a, "zeo", cfg.Server.TLS != nil || cfg.Server.ClientCertificates, "client certificate")
	}
	admin := cfg.Admin.Address
	if admin == nil {
		admin, _ = parseAdminFlag(defaultAdminAddress)
	}
	for _, a := range limited(cfg.Admin.OwnAddressIn, *admin) {
		switch ssl := cfg.Admin.TLS; {
		case ssl != nil && ssl.Authenticate != "":
			add(a, "admin", true, "client certificate")
		case cfg.Admin.TokenFile != "":
			add(a, "admin", true, "token")
		default:
			add(a, "admin", a.Path == "" && daemon.IsPrivate(cfg.Server), requiresUser)
		}
	}
	c := cfg.Cluster
	if c == nil {
		return all
	}
	var hosts []config.Address
	for _, h := range c.Hosts {
		if l := c.ListenAddress; l != nil {
			h.Address = config.Address{Host: l.Host, Port: cmp.Or(l.Port, h.Address.Port)}
		}
		if c.Self == "" || c.Self == h.Name {
			hosts = append(hosts, h.Address)
			add(h.Address, "cluster", c.TLS != nil || c.SecretFile != "", "host certificate")
		}
	}
	for _, a := range hosts {
		for i := 1; i <= 2 && c.Embedded(); i++ {
			add(config.Address{Host: a.Host, Port: a.Port + i}, "etcd", true, "host certificate")
		}
	}
	return all
}

// limited applies own-address-only to addresses, for the hosts that portsOf lists. c is nil without that key.
func limited(c *config.Cluster, addresses ...config.Address) (all []config.Address) {
	for _, a := range addresses {
		if c == nil || !isWildcard(a) {
			all = append(all, a)
			continue
		}
		for _, h := range c.Hosts {
			own := h.Address
			if l := c.ListenAddress; l != nil && !isWildcard(*l) {
				own = *l
			}
			if c.Self == "" || c.Self == h.Name {
				all = append(all, config.Address{Host: own.Host, Port: a.Port})
			}
		}
		all = append(all, config.Address{Host: "127.0.0.1", Port: a.Port})
	}
	return all
}

func isWildcard(a config.Address) bool {
	return a.Path == "" && slices.Contains([]string{"", "0.0.0.0", "::"}, a.Host)
}

func reachOf(a config.Address) string {
	switch ip, _ := netip.ParseAddr(a.Host); {
	case a.Path != "":
		return "socket"
	case a.Host == "localhost" || ip.IsLoopback():
		return "machine"
	}
	return "network"
}

// access says who can use the port, and for what.
func (p port) access() string {
	anyone := map[string]string{
		"network": "anyone who can reach it",
		"machine": "every user of this machine",
		"socket":  "every user with access to the socket",
	}[p.Reach]
	switch {
	case p.Requires == requiresUser:
		return anyone + " can read the status; only root and the server's user can control the server"
	case p.https && p.Requires != requiresNothing:
		return anyone + " can read the status; changes need HTTPS and a " + p.Requires
	case p.Requires == "token":
		return anyone + " can read the status; changes need the token, which a browser sends in clear text"
	case p.Requires != requiresNothing:
		return "encrypted, and needs a " + p.Requires
	case p.Purpose == "admin":
		return anyone + " can control the server"
	}
	return anyone + " can read and change the databases"
}

// printPorts prints a line for each run of ports with the same purpose and access.
func printPorts(w io.Writer, ports []port) {
	var addresses []string
	for i, p := range ports {
		addresses = append(addresses, p.Address)
		if i+1 == len(ports) || ports[i+1].Purpose != p.Purpose || ports[i+1].access() != p.access() {
			printLine(w, "%s at %s: %s", p.Purpose, strings.Join(addresses, " "), p.access())
			addresses = nil
		}
	}
}
