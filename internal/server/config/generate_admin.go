package config

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const defaultAdminPort = 8180

// adminAddress returns Admin, or else the first port of host that neither the section zeo nor another server of the
// directory has. A conflict would show only at the first start, when the old server has been stopped.
func (g *generator) adminAddress(host string, zeo *node) string {
	if g.Admin != "" {
		if other := g.listenerAt(g.Admin); other != "" {
			g.fail(fmt.Errorf("the address %s belongs to the server of %s; choose another with -admin", g.Admin, quote(other)))
		}
		return g.Admin
	}
	g.takeForClients(g.Listen)
	for _, e := range zeo.keys {
		if e.key == "address" {
			g.takeForClients(e.value)
		}
	}
	for port := defaultAdminPort; ; port++ {
		if address := host + ":" + strconv.Itoa(port); g.listenerAt(address) == "" {
			return address
		}
	}
}

// takeForClients notes an address of the new <zeo> section. The validation reports an invalid one.
func (g *generator) takeForClients(address string) {
	if a, err := parseAddress(address, ""); err == nil {
		g.taken[a] = g.Path
	}
}

// listenerAt returns the configuration file of another server that has the admin address, or "".
func (g *generator) listenerAt(address string) string {
	a, err := parseAdminAddress(address)
	if err != nil { // the validation reports it
		return ""
	}
	for other, path := range g.taken {
		if a.conflictsWith(other) {
			return path
		}
	}
	return ""
}

// conflictsWith reports whether one machine cannot listen at both addresses.
func (a Address) conflictsWith(b Address) bool {
	if a.Path != "" || b.Path != "" {
		return a.Path == b.Path
	}
	numeric := strings.NewReplacer("localhost", "127.0.0.1").Replace
	sameHost := numeric(a.Host) == numeric(b.Host) || isWildcard(a.Host) || isWildcard(b.Host)
	return sameHost && a.Port == b.Port && a.Port != 0
}

// runsBeside reports whether c describes a server that may run on a machine of the new server.
// A configuration with one of the same data files is an alternative to the new one.
func (g *generator) runsBeside(c *Config) bool {
	var resources []string
	for _, v := range c.Storages {
		resources = append(resources, ExclusiveResources(v)...)
	}
	if slices.ContainsFunc(g.dataFiles(), func(path string) bool { return slices.Contains(resources, "file "+path) }) {
		return false
	}
	if c.Cluster == nil || len(g.Hosts) == 0 {
		return len(resources) > 0
	}
	return slices.ContainsFunc(c.Cluster.Hosts, func(h Host) bool {
		return slices.ContainsFunc(g.addresses, func(a Address) bool { return a.Host == h.Address.Host })
	})
}

// dataFiles returns the files of the existing databases, or else those of the new one.
func (g *generator) dataFiles() (paths []string) {
	for _, v := range withBackends(slices.Collect(maps.Values(g.files))) {
		if f, ok := v.Kind.(*FileStorage); ok {
			paths = append(paths, absolute(f.Path))
		}
	}
	if len(paths) == 0 {
		for _, dir := range g.Dirs {
			paths = append(paths, filepath.Join(dir, "Data.fs"))
		}
	}
	return paths
}

// listenAddresses returns the addresses of the clients and the admin API of c. A file with neither a mirror nor
// an admin address is that of a ZEO server, which has no such API.
func listenAddresses(c *Config) []Address {
	all := slices.Clone(c.Server.Addresses)
	isMirror := func(v Storage) bool {
		_, ok := v.Kind.(*Mirror)
		return ok
	}
	switch {
	case c.Admin.Address != nil:
		all = append(all, *c.Admin.Address)
	case slices.ContainsFunc(c.Storages, isMirror):
		all = append(all, Address{Host: "127.0.0.1", Port: defaultAdminPort})
	}
	return all
}
