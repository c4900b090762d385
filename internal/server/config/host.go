package config

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// Here returns the storages on this machine. In a [Cluster], each returned mirror contains only the
// backends of the local host.
func (c *Config) Here() []Storage {
	if c.Cluster == nil {
		return c.Storages
	}
	return withMirrors(c.Storages, func(_ string, m *Mirror) { *m = *OnHost(m, c.Cluster.Self) })
}

// OnHost returns m without the backends of other hosts than the named one.
func OnHost(m *Mirror, host string) *Mirror {
	here := *m
	here.Members = slices.DeleteFunc(slices.Clone(m.Members), func(v Storage) bool { return v.Host != "" && v.Host != host })
	return &here
}

// Trusting returns a copy of c in which [Mirror.Force] of each mirror is set to the backends that names
// returns.
func (c *Config) Trusting(names func(*Mirror) []string) *Config {
	other := *c
	other.Storages = withMirrors(c.Storages, func(_ string, m *Mirror) { m.Force = names(m) })
	return &other
}

// Trusts reports whether [Mirror.Force] is set for any mirror.
func (c *Config) Trusts() bool { return len(c.Trusted()) > 0 }

// Trusted returns the backends in [Mirror.Force] of all mirrors, named as by [MemberName], sorted and
// without duplicates.
func (c *Config) Trusted() []string {
	var names []string
	for mirror, m := range Mirrors(c.Storages) {
		for _, name := range m.Force {
			names = append(names, MemberName(mirror, name))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// MemberName returns the name by which hosts refer to a backend: MIRROR/BACKEND.
func MemberName(mirror, backend string) string { return mirror + "/" + backend }

// Digest returns a hash of the mirror definitions. The leader imposes its configuration on the mirrors, so
// another host takes over only if it has the same digest, at least with both files' mirrors sorted by name.
func (c *Config) Digest() string {
	sum := sha256.New()
	for name, m := range Mirrors(c.Storages) {
		fmt.Fprintf(sum, "mirror %q %d %d\n", name, m.WriteQuorum, m.StartQuorum)
		var backends []string
		for _, b := range m.Members {
			backends = append(backends, fmt.Sprintf("member %q %v %q\n", b.Name, b.Role, BackendIdentity(b, "")))
		}
		slices.Sort(backends) // their order does not matter
		fmt.Fprint(sum, strings.Join(backends, ""))
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
}

// DefaultReadTimeout is the default of raidstorage.Timeouts.Read.
const DefaultReadTimeout = 10 * time.Second

// startDelay is how long a host that starts waits for preferred hosts to announce themselves.
const startDelay = 3 * time.Second

// Candidate returns the name and the configured election settings of h. A host without a priority is a
// fallback if it has no backend with the role full: every read and commit would cross the network, which
// for an asynchronous backend is usually a slow one.
//
// These settings are not part of [Config.Digest]. Each host announces its own, so they can be changed,
// or introduced by an upgrade, one host at a time.
func (c *Config) Candidate(h Host) cluster.Host {
	full := slices.ContainsFunc(c.Storages, func(s Storage) bool {
		m, ok := s.Kind.(*Mirror)
		return ok && slices.ContainsFunc(m.Members, func(b Storage) bool { return b.Host == h.Name && b.Role == storage.RoleFull })
	})
	return cluster.Host{Name: h.Name, Priority: h.Priority, Fallback: h.Priority == 0 && !full, NeverLeads: h.NeverLead}
}

// StartDelay returns [cluster.Config.StartDelay] for h: zero unless another host may be preferred.
func (c *Config) StartDelay(h Host) time.Duration {
	isPreferred := func(other Host) bool {
		mayLead := other.Name != h.Name && !other.NeverLead
		return mayLead && (c.Server.ReadOnly || c.Candidate(other).Outranks(c.Candidate(h)))
	}
	if slices.ContainsFunc(c.Cluster.Hosts, isPreferred) {
		return startDelay
	}
	return 0
}

// DefaultCallTimeout is the largest default in raidstorage.Timeouts, apart from Pack.
const DefaultCallTimeout = 30 * time.Second

// CallTimeout returns the call timeout of the ZEO clients that are backends of m. It is at least as long as the
// mirror's timeouts; otherwise a client would fail a backend before the configured time.
func CallTimeout(m *Mirror) time.Duration {
	return max(DefaultCallTimeout, m.Timeouts.Vote, m.Timeouts.Finish, m.Timeouts.Read)
}

// TakeOverPatience returns the takeover timeout for [cluster.Config.Patience]. A start may wait twice for
// absent backends, and each time first for a hung one, so the timeout grows with the longest configured
// backend timeout.
func (c *Config) TakeOverPatience() time.Duration {
	longest := DefaultCallTimeout
	for _, m := range Mirrors(c.Storages) {
		longest = max(longest, m.Timeouts.Open, m.Timeouts.Vote, m.Timeouts.Finish, m.Timeouts.Read)
	}
	return time.Minute + 4*longest
}
