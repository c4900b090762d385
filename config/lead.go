package config

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// leaderOpenTimeout is the default of open-timeout in a cluster: the member of a host that is lost must not
// hold up the one that takes over. It comes back by itself.
const leaderOpenTimeout = 2 * time.Second

// memberCacheBytes is as for any ZEO server that is a member.
const memberCacheBytes = 20 << 20

// Here returns the storages on this machine. In a [Cluster], each returned mirror contains only the
// backends of the local host.
func (c *Config) Here() []Storage {
	if c.Cluster == nil {
		return c.Storages
	}
	all := slices.Clone(c.Storages)
	for i, v := range all {
		if m, ok := v.Kind.(*Mirror); ok {
			here := *m
			here.Members = slices.DeleteFunc(slices.Clone(m.Members), func(v Storage) bool { return v.Host != c.Cluster.Self })
			all[i].Kind = &here
		}
	}
	return all
}

// Trusting returns a copy of c in which [Mirror.Force] of each mirror is set to the backends that names
// returns.
func (c *Config) Trusting(names func(*Mirror) []string) *Config {
	other := *c
	other.Storages = slices.Clone(c.Storages)
	for i, v := range other.Storages {
		if m, ok := v.Kind.(*Mirror); ok {
			changed := *m
			changed.Force = names(m)
			other.Storages[i].Kind = &changed
		}
	}
	return &other
}

// Trusts reports whether [Mirror.Force] is set for any mirror.
func (c *Config) Trusts() bool { return len(c.Trusted()) > 0 }

// Trusted returns the backends in [Mirror.Force] of all mirrors, named as by [MemberName], sorted and
// without duplicates.
func (c *Config) Trusted() []string {
	var names []string
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*Mirror); ok {
			for _, name := range m.Force {
				names = append(names, MemberName(v.Name, name))
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// MemberName returns the name by which hosts refer to a backend: MIRROR/BACKEND.
func MemberName(mirror, member string) string { return mirror + "/" + member }

// Digest returns a hash of the mirror definitions. The leader imposes its configuration on the mirrors, so
// another host takes over only if it has the same digest.
func (c *Config) Digest() string {
	sum := sha256.New()
	for _, v := range c.Storages {
		m, ok := v.Kind.(*Mirror)
		if !ok {
			continue
		}
		fmt.Fprintf(sum, "mirror %q %d %d\n", v.Name, m.WriteQuorum, m.StartQuorum)
		var members []string
		for _, b := range m.Members {
			members = append(members, fmt.Sprintf("member %q %v %q\n", b.Name, b.Role, identity(b, "")))
		}
		slices.Sort(members) // their order makes no difference
		fmt.Fprint(sum, strings.Join(members, ""))
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
}

// Lend returns an exporter for each backend of the local host, keyed by MIRROR/BACKEND. No backend is
// opened until a leader requests it. The caller must close the exporters.
func (c *Config) Lend(logger *slog.Logger) (map[string]*cluster.Lender, error) {
	all := make(map[string]*cluster.Lender)
	for _, v := range c.Here() {
		m, ok := v.Kind.(*Mirror)
		if !ok {
			continue
		}
		if err := m.checkBlobs(); err != nil {
			return nil, err
		}
		if err := m.makeStateDir(); err != nil {
			return nil, fmt.Errorf("state-dir: %w", err)
		}
		for i, b := range m.Members {
			logger := logger.With("storage", v.Name, "backend", b.Name)
			open, err := opener(b, m, logger, m.ownTempDirs())
			if err != nil {
				return nil, err
			}
			dirs := tempDirs(b)
			if i == 0 { // those of the mirror itself, once
				dirs = append(dirs, m.ownTempDirs()...)
			}
			all[MemberName(v.Name, b.Name)] = cluster.NewLender(cleaning(open, dirs, logger))
		}
	}
	return all, nil
}

// cleaning is open, which removes what a server that was killed had left in dirs, the first time when the
// storage is this process's alone.
func cleaning(open func(context.Context) (raidstorage.Storage, error), dirs []string, logger *slog.Logger) func(context.Context) (raidstorage.Storage, error) {
	left, _ := inTime(func() []string { return abandoned(dirs) })
	var once sync.Once
	return func(ctx context.Context) (raidstorage.Storage, error) {
		s, err := open(ctx)
		if err == nil {
			once.Do(func() {
				if err := removeAll(left); err != nil {
					logger.Warn("cannot remove leftover temporary file", "err", err)
				}
			})
		}
		return s, err
	}
}

// Term is the leadership term for which the mirrors of a cluster are opened. [*cluster.Tenure] implements
// it.
type Term interface {
	Number() uint64
	Register(mirror string) raidstorage.Register
	Confirm(ctx context.Context) error
	Notice(err error) error
	Sent(mirror string) uint64
}

// insistent is a Term that knows whether Mirror.Force is asked for anew: raidstorage.Config.ForceAgain.
type insistent interface{ ForcedAnew() bool }

// OpenTerm opens the mirrors on the leader, as [Config.Open] does on a standalone server. It gets local
// backends from lenders, the result of [Config.Lend], and remote backends from the cluster ports of their
// hosts.
func (c *Config) OpenTerm(ctx context.Context, term Term, lenders map[string]*cluster.Lender, logger *slog.Logger) (*Opened, error) {
	o := &Opened{
		Storages: make(map[string]raidstorage.Storage),
		Mirrors:  make(map[string]*raidstorage.Mirror),
		Monitors: make(map[string]*monitor.Monitor),
		sessions: sessions{open: make(map[string]raidstorage.Storage), unreachable: make(map[string]net.Addr)},
		term:     term,
	}
	for _, v := range c.Storages {
		k, ok := v.Kind.(*Mirror)
		if !ok {
			return nil, errors.Join(&raidstorage.InvalidError{Op: "configuration", Reason: "storage " + v.Name + " is not a mirror"}, o.Close())
		}
		cfg, err := c.termConfig(o, k, v.Name, term, lenders, logger.With("storage", v.Name))
		if err != nil {
			return nil, errors.Join(err, o.Close())
		}
		m, err := raidstorage.Open(ctx, cfg)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("storage %s: %w", v.Name, err), o.Close())
		}
		o.Storages[v.Name] = m
		o.order = append(o.order, m)
		if err := o.look(v.Name, k, logger); err != nil {
			return nil, errors.Join(err, o.Close())
		}
	}
	return o, nil
}

// termConfig is what a mirror is opened with in a term. o knows then which members are open.
func (c *Config) termConfig(o *Opened, k *Mirror, name string, term Term, lenders map[string]*cluster.Lender, logger *slog.Logger) (raidstorage.Config, error) {
	defer hurry(term, k.ownTempDirs())()
	cfg, err := k.config(name, logger)
	if err != nil {
		return cfg, err
	}
	cfg.StateDir, cfg.Membership, cfg.CountStale = "", term.Register(name), k.countsStale()
	cfg.TempDir, cfg.TempDirs = usable(k.ownTempDirs()), c.TempDirs()[name]
	if t, ok := term.(insistent); ok {
		cfg.ForceAgain = t.ForcedAnew()
	}
	for i, v := range k.Members {
		member := MemberName(name, v.Name)
		open, err := c.borrower(member, v.Host, term, lenders, k.client(cfg.TempDir, logger.With("backend", v.Name)))
		if err != nil {
			return cfg, err
		}
		cfg.Backends[i].Near = v.Host == c.Cluster.Self
		cfg.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			if v.Host != c.Cluster.Self {
				o.sessions.noteOpen(member, err)
			}
			if err != nil {
				return nil, term.Notice(err)
			}
			o.sessions.set(member, s)
			return s, nil
		}
	}
	return cfg, nil
}

// countsStale returns raidstorage.Config.CountStale: it is set in a cluster, unless start-quorum is given.
// It is not part of Digest, because hosts that differ in it can take over from each other.
func (m *Mirror) countsStale() bool {
	return m.StartQuorum == 0 && slices.ContainsFunc(m.Members, func(v Storage) bool { return v.Host != "" })
}

// borrower returns what gets a member for a term from the host that has it. Each time it is asked whether the
// term is still the last one: a host that was started again knows no terms, and lends to whoever comes.
func (c *Config) borrower(name, host string, term Term, lenders map[string]*cluster.Lender, client zeoclient.Options) (func(context.Context) (raidstorage.Storage, error), error) {
	if host == c.Cluster.Self {
		lender := lenders[name]
		if lender == nil {
			return nil, &raidstorage.InvalidError{Op: "configuration", Reason: "backend " + name + " is not exported by this host"}
		}
		return func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := lender.Lend(ctx, term.Number())
			if err != nil {
				return nil, err
			}
			if err := term.Confirm(ctx); err != nil {
				return nil, errors.Join(err, s.Close())
			}
			return s, nil
		}, nil
	}
	i := slices.IndexFunc(c.Cluster.Hosts, func(h Host) bool { return h.Name == host })
	if i < 0 {
		return nil, &raidstorage.InvalidError{Op: "configuration", Reason: "there is no host " + host}
	}
	secure, err := c.Cluster.clientTLS()
	if err != nil {
		return nil, err
	}
	client.CacheBytes = memberCacheBytes
	opts := cluster.BorrowOptions{
		Address: c.Cluster.Hosts[i].Address.String(), Member: name, Host: c.Cluster.Self, Term: term.Number(), Confirm: term.Confirm, TLS: secure, Client: client,
	}
	return func(ctx context.Context) (raidstorage.Storage, error) { return cluster.Borrow(ctx, opts) }, nil
}

// PortConfig returns the configuration of the cluster port that exports this host's backends.
func (c *Config) PortConfig(lenders map[string]*cluster.Lender, logger *slog.Logger) cluster.PortConfig {
	dirs := make(map[string][]string)
	for _, v := range c.Here() {
		if m, ok := v.Kind.(*Mirror); ok {
			for _, b := range m.Members {
				dirs[MemberName(v.Name, b.Name)] = append(tempDirs(b), m.ownTempDirs()...)
			}
		}
	}
	return cluster.PortConfig{
		Lender: func(member string) *cluster.Lender { return lenders[member] },
		Server: zeoserver.Config{TempDirs: dirs, MaxFrameBytes: c.Server.MaxMessageBytes, MemoryBytes: c.Server.ClientMemoryBytes, AllowPython2: true, Logger: logger},
	}
}

// HostStateDir returns the directory in which a host keeps its persistent cluster state.
func (c *Config) HostStateDir() string {
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*Mirror); ok {
			return m.StateDir
		}
	}
	return ""
}
