package config

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/mirror/openargs"
	"github.com/zeoraid/raidstorage/internal/mirror/recordcache"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Here returns the storages on this machine. In a [Cluster], each returned mirror contains only the
// backends of the local host.
func (c *Config) Here() []Storage {
	if c.Cluster == nil {
		return c.Storages
	}
	return withMirrors(c.Storages, func(_ string, m *Mirror) { *m = *m.here(c.Cluster.Self) })
}

// here returns m without the backends of other hosts than the named one.
func (m *Mirror) here(host string) *Mirror {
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
	for mirror, m := range mirrors(c.Storages) {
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
	for name, m := range mirrors(c.Storages) {
		fmt.Fprintf(sum, "mirror %q %d %d\n", name, m.WriteQuorum, m.StartQuorum)
		var backends []string
		for _, b := range m.Members {
			backends = append(backends, fmt.Sprintf("member %q %v %q\n", b.Name, b.Role, identity(b, "")))
		}
		slices.Sort(backends) // their order does not matter
		fmt.Fprint(sum, strings.Join(backends, ""))
	}
	return hex.EncodeToString(sum.Sum(nil)[:8])
}

// Export returns an exporter for each backend of the local host, keyed by MIRROR/BACKEND. No backend is
// opened until a leader requests it. They share the disks of the server that ctx belongs to. The caller must
// close them.
func (c *Config) Export(ctx context.Context, logger *slog.Logger) (map[string]*remote.Exporter, error) {
	return privateAPI{}.Export(ctx, c, c.storageNames(), logger)
}

// Export is [Config.Export] for the named mirrors.
func (privateAPI) Export(ctx context.Context, c *Config, names []string, logger *slog.Logger) (map[string]*remote.Exporter, error) {
	if err := c.checkBackupLinks(); err != nil {
		return nil, err
	}
	all, disks := make(map[string]*remote.Exporter), cmp.Or(openargs.Of(ctx).Disks, new(turns.Disks))
	for name, m := range mirrors(c.Here()) {
		if !slices.Contains(names, name) {
			continue
		}
		if err := m.checkBlobSettings(); err != nil {
			return nil, err
		}
		if err := m.makeStateDir(); err != nil {
			return nil, fmt.Errorf("state-dir: %w", err)
		}
		records := recordcache.New(m.CacheBytes) // it stays warm when the leader changes
		for i, b := range m.Members {
			if err := m.createBackendDir(b); err != nil {
				return nil, err
			}
			logger := backendLogger(logger.With("storage", name), b)
			open, err := opener(b, m, logger, m.ownTempDirs())
			if err != nil {
				return nil, err
			}
			open = withReadTimeout(open, cmp.Or(m.Timeouts.Read, defaultReadTimeout))
			open = withShared(open, records, disks)
			owner, dirs := b, tempDirs(b)
			if i == 0 { // one backend also cleans the mirror's own directories
				owner, dirs = Storage{Kind: m}, append(dirs, m.ownTempDirs()...)
			}
			left := findLeftovers(owner, dirs)
			_ = left.Close() // see LockTempDirs
			exporter := remote.NewExporter(withCleanup(open, left, logger))
			exporter.TempDirs = append(tempDirs(b), m.ownTempDirs()...)
			all[MemberName(name, b.Name)] = exporter
		}
	}
	c.noteServerDir(logger)
	return all, nil
}

// defaultReadTimeout is the default of raidstorage.Timeouts.Read.
const defaultReadTimeout = 10 * time.Second

// withReadTimeout wraps open so that the storage fails reads from a hung disk, as it does when a mirror
// opens it directly.
func withReadTimeout(open func(context.Context) (storage.Storage, error), timeout time.Duration) func(context.Context) (storage.Storage, error) {
	return func(ctx context.Context) (storage.Storage, error) {
		return open(openargs.With(ctx, func(a *openargs.Args) { a.ReadTimeout = func() time.Duration { return timeout } }))
	}
}

// withShared wraps open so that the storage uses records and disks, as it uses those of a mirror that opens it directly.
func withShared(open openFunc, records *recordcache.Cache, disks *turns.Disks) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		return open(openargs.With(ctx, func(a *openargs.Args) { a.Cache, a.Disks = records, disks }))
	}
}

// withCleanup wraps open so that its first success removes the temporary files that a killed server
// has left. Only then is it certain that no other process uses the storage.
func withCleanup(open openFunc, left leftovers, logger *slog.Logger) openFunc {
	var once sync.Once
	return func(ctx context.Context) (storage.Storage, error) {
		s, err := open(ctx)
		if err == nil {
			once.Do(func() { left.remove(logger) })
		}
		return s, err
	}
}

// PortConfig returns the configuration of the cluster port that exports this host's backends.
func (c *Config) PortConfig(exporters map[string]*remote.Exporter, logger *slog.Logger) remote.ServerConfig {
	return remote.ServerConfig{
		Exporter: func(backend string) *remote.Exporter { return exporters[backend] },
		ZEO: zeoserver.Config{
			MaxFrameBytes: c.Server.MaxMessageBytes, MemoryBytes: c.Server.ClientMemoryBytes,
			AllowPython2: true, Logger: logger,
		},
	}
}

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

// DiskProbe returns a function that checks whether this host can write the temporary files that a
// leader needs: uploads from clients, and blobs on their way to and from other hosts. A disk that hangs
// fails the check after a few seconds. The function is not safe for concurrent use.
func (c *Config) DiskProbe() func() error {
	var sets [][]string
	for _, v := range c.Here() {
		if m, ok := v.Kind.(*Mirror); ok {
			sets = append(sets, tempDirs(v), m.ownTempDirs())
		}
	}
	var disks tempdir.Disks
	var err error
	return func() error {
		failing := err != nil
		for _, dirs := range sets {
			if err = disks.Probe(dirs, failing); err != nil {
				break
			}
		}
		return err
	}
}

// defaultCallTimeout is the largest default in raidstorage.Timeouts, apart from Pack.
const defaultCallTimeout = 30 * time.Second

// TakeOverPatience returns the takeover timeout for [cluster.Config.Patience]. A start may wait twice for
// absent backends, and each time first for a hung one, so the timeout grows with the longest configured
// backend timeout.
func (c *Config) TakeOverPatience() time.Duration {
	longest := defaultCallTimeout
	for _, m := range mirrors(c.Storages) {
		longest = max(longest, m.Timeouts.Open, m.Timeouts.Vote, m.Timeouts.Finish, m.Timeouts.Read)
	}
	return time.Minute + 4*longest
}
