package config

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

const (
	defaultClusterPort = 8200
	// minMembers is the smallest etcd that survives the loss of a member.
	minMembers = 3
)

// embedded reports whether the hosts run their own etcd.
func (g *generator) embedded() bool { return len(g.Hosts) > 0 && len(g.Etcd) == 0 }

func (g *generator) parseHosts() error {
	all := slices.Concat(g.Hosts, g.Witnesses)
	switch {
	case len(g.Hosts) < 2 && len(all)+len(g.Etcd) > 0:
		return errors.New("a cluster needs at least two hosts with a backend; list them in -hosts")
	case len(g.Witnesses) > 0 && !g.embedded():
		return errors.New("a witness has no use with an external etcd; omit -witness or -etcd")
	case g.embedded() && len(all) < minMembers:
		return errors.New("two hosts cannot fail over, because the survivor is no majority; add a small third machine with -witness NAME=ADDRESS, or name an external etcd with -etcd")
	}
	for _, h := range all {
		name, text, _ := strings.Cut(h, "=")
		a, err := parseAddress(text, "")
		if err != nil || name == "" || a.Host == "" {
			return fmt.Errorf("invalid host %s; write it as NAME=ADDRESS, as in one=10.0.0.1", quote(h))
		}
		a.Port = cmp.Or(a.Port, defaultClusterPort)
		g.out.Hosts, g.addresses = append(g.out.Hosts, lower(name)), append(g.addresses, a)
	}
	return nil
}

// wildcard returns the host part of an address that includes the addresses of all hosts.
func (g *generator) wildcard() string {
	isIPv6 := func(a Address) bool { return strings.Contains(a.Host, ":") }
	if slices.ContainsFunc(g.addresses, isIPv6) {
		return "[::]"
	}
	return anyIPv4
}

// checkPorts rejects a host that would need the port of its ZEO server or admin API. [Load] compares the
// hosts with each other.
func (g *generator) checkPorts() error {
	for i, a := range g.addresses {
		for _, text := range g.listeners {
			if s, err := parseAddress(text, ""); err == nil && a.Port <= s.Port && s.Port <= a.Port+memberPorts {
				return fmt.Errorf("host %s needs the ports %d to %d, but the address %s has one of them; choose another port",
					g.out.Hosts[i], a.Port, a.Port+memberPorts, text)
			}
		}
	}
	return nil
}

// checkListenable rejects an address in a section of the source that is one host's own. Another one may float.
// It does not choose all interfaces instead, because that could expose the database to another network.
func (g *generator) checkListenable(section *node, flag string) {
	for _, e := range section.keys {
		a, err := parseAddress(e.value, "")
		if e.key != "address" || err != nil || isLocal(a.Host, nil) {
			continue
		}
		oneHasIt := slices.ContainsFunc(g.addresses, func(h Address) bool { return h.Host == a.Host })
		oneLacksIt := slices.ContainsFunc(g.addresses, func(h Address) bool { return h.Host != a.Host })
		if oneHasIt && oneLacksIt {
			everywhere := plaintext.Typed(g.wildcard() + ":" + strconv.Itoa(a.Port))
			g.fail(fmt.Errorf("the address %v in <%s> of %s belongs to one machine, so the other hosts could not listen on it; "+
				"to listen on all interfaces, add: %s %s", a, section.typ, quote(g.From), flag, everywhere))
		}
	}
}

// cluster writes <cluster>.
func (g *generator) cluster() {
	g.line("")
	if g.embedded() {
		g.fail(g.checkPorts())
		g.comment("All hosts use this file. Each listens at its address and on the next two ports.")
		g.open("cluster", "")
	} else {
		g.comment("All hosts use this file. Anyone who can reach etcd can modify the database:")
		g.comment("restrict it with a firewall, or with its TLS and authentication.")
		g.open("cluster", "")
		g.key("etcd", strings.Join(g.Etcd, " "))
	}
	g.comment("The hosts' certificates are derived from this secret. Anyone who has it can modify the database.")
	g.out.SecretFile = g.neighbor("secret-file", ".secret")
	if g.Listen == "" && g.Admin == "" && g.From == "" {
		g.comment("Limits <zeo> and <admin> to each host's address below, and to loopback. Remove this key to serve")
		g.comment("a floating or second address. The ports are then open on all interfaces, so set up a firewall first.")
		g.key(ownAddressOnlyKey, "true")
	}
	for i, name := range g.out.Hosts {
		g.open("host", name)
		g.key("address", g.addresses[i].String())
		if i >= len(g.Hosts) {
			g.comment("A witness: it has no backend, and only votes on failovers.")
			g.key("never-lead", "true")
		}
		g.close("host")
	}
	g.close("cluster")
}
