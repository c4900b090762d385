package daemon

// A host looks up the names in its configuration in the background, and connects to the last addresses that
// it found (rule H25). It saves them, so that it can also restart while the name server is down.

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

const (
	addressesFile  = "addresses.json" // in the state directory
	lookupInterval = time.Second
	// lookupTimeout lets the resolver get past two name servers that are down. A start waits no longer than
	// firstLookupTimeout.
	lookupTimeout, firstLookupTimeout = 12 * time.Second, 2 * time.Second
)

// dnsNames returns the names that this host connects to or listens at.
func (h *host) dnsNames() (names []string) {
	c := h.Started.Cluster
	addresses := []*config.Address{c.ListenAddress, h.Started.Admin.Address}
	for _, v := range slices.Concat(c.Hosts, h.ownCluster().Hosts) {
		addresses = append(addresses, &v.Address, v.Admin)
	}
	for _, a := range h.Started.Server.Addresses {
		addresses = append(addresses, &a)
	}
	for _, a := range addresses {
		if a != nil {
			names = append(names, a.Host)
		}
	}
	for _, endpoint := range c.Etcd.URLs {
		if u, err := url.Parse(endpoint); err == nil {
			names = append(names, u.Hostname())
		}
	}
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool {
		_, err := netip.ParseAddr(name)
		return err == nil || name == "" || name == "localhost"
	})
}

// resolveNames fills h.addresses, and keeps it current until stop is called.
func (h *host) resolveNames(ctx context.Context) (stop func()) {
	path := filepath.Join(h.Started.HostStateDir(), addressesFile)
	saved, _ := statefile.ReadFile(path) // without it, this start needs the name server
	var table hostaddr.Table
	if json.Unmarshal(saved, &table) == nil {
		h.addresses.Restore(table)
	}
	var running sync.Map // of names, so that a slow lookup delays no other
	var lookups sync.WaitGroup
	refresh := func(ctx context.Context, timeout time.Duration) {
		for _, name := range h.dnsNames() {
			if _, busy := running.LoadOrStore(name, true); !busy {
				lookups.Go(func() {
					defer running.Delete(name)
					ctx, cancel := context.WithTimeout(ctx, timeout)
					defer cancel()
					h.addresses.Refresh(ctx, net.DefaultResolver.LookupNetIP, name)
				})
			}
		}
	}
	refresh(ctx, firstLookupTimeout)
	lookups.Wait()
	if h.ownAddressIsOutdated() {
		refresh(ctx, lookupTimeout)
		lookups.Wait()
	}
	return background.Go(context.Background(), func(ctx context.Context) {
		defer lookups.Wait()
		poll(ctx, lookupInterval, func() {
			refresh(ctx, lookupTimeout)
			table, names := maps.Clone(h.addresses.Table()), h.dnsNames()
			maps.DeleteFunc(table, func(name string, _ []netip.Addr) bool { return !slices.Contains(names, name) })
			text, _ := json.Marshal(table)
			// The disk probe reports a disk that is full or hangs.
			if len(table) > 0 && !bytes.Equal(text, saved) && h.currentFault() == "" && osfile.Replace(path, text) == nil {
				saved = text
			}
		})
	})
}

// ownAddressIsOutdated reports whether the cluster port would have to listen at a saved address that this machine
// no longer has.
func (h *host) ownAddressIsOutdated() bool {
	self, _ := h.Started.Cluster.This() // it succeeded at startup
	name := cmp.Or(h.Started.Cluster.ListenAddress, &self.Address).Host
	if !h.addresses.Failed(name) || h.addresses.Table()[name] == nil {
		return false
	}
	l, err := net.Listen("tcp", net.JoinHostPort(h.addresses.ListenHost(name), "0"))
	return err != nil || l.Close() != nil
}

// nameWarning describes a problem with the names of the hosts, or returns "".
func (h *host) nameWarning() string {
	if failed := slices.DeleteFunc(h.dnsNames(), func(name string) bool { return !h.addresses.Failed(name) }); len(failed) > 0 {
		return fmt.Sprintf("host %s cannot resolve %s, and keeps the last known addresses, if any; check the name server, or start the container of that name", h.name, strings.Join(failed, ", "))
	}
	if name := h.loopbackName(); name != "" && !h.portIsProtected() {
		return fmt.Sprintf("%s resolves to a loopback address on host %s, so other hosts cannot connect to it; "+
			"correct /etc/hosts, or set listen in <cluster>, and restart that host", name, h.name)
	}
	return ""
}

// loopbackName returns the name at which the cluster port is to listen, if it resolves to a loopback address
// although other hosts are on other machines. Debian writes such an entry to /etc/hosts.
func (h *host) loopbackName() string {
	c := h.Started.Cluster
	self, _ := c.This() // it succeeded at startup
	elsewhere := func(v config.Host) bool {
		return v.Address.Host != "localhost" && !net.ParseIP(h.addresses.ListenHost(v.Address.Host)).IsLoopback()
	}
	listensOnName := c.ListenAddress == nil && h.addresses.Table()[self.Address.Host] != nil
	if listensOnName && !elsewhere(self) && slices.ContainsFunc(c.Hosts, elsewhere) {
		return self.Address.Host
	}
	return ""
}

func (h *host) portIsProtected() bool {
	return h.Started.Cluster.SecretFile != "" || h.Started.Cluster.TLS != nil
}

// portAddress returns where the cluster port listens. Only a port that requires certificates is opened on
// more interfaces than the configuration names.
func (h *host) portAddress(self config.Host) config.Address {
	a := *cmp.Or(h.Started.Cluster.ListenAddress, &self.Address)
	a.Host, a.Port = h.addresses.ListenHost(a.Host), cmp.Or(a.Port, self.Address.Port)
	if name := h.loopbackName(); name != "" && h.portIsProtected() {
		h.logger.Info("cluster ports listen on all interfaces, because the host's name resolves to a loopback address", "name", name)
		a.Host = ""
	}
	return a
}

// Dial connects to another host, for the admin API.
func (h *host) Dial(ctx context.Context, network, address string) (net.Conn, error) {
	return h.addresses.Dial(ctx, network, address)
}
