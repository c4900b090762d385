package running

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// backendCacheBytes is the client cache of a remote backend, the same as the default of a
// <zeoclient>.
const backendCacheBytes = 20 << 20

// Term is the leadership term for which the mirrors of a cluster are opened. [*cluster.Tenure] implements
// it.
type Term interface {
	Number() uint64
	Register(mirror string) raidstorage.Register
	Confirm(ctx context.Context) error
	Notice(err error) error
	Sent(mirror string) uint64
}

// reforcer is an optional interface of a Term. It supplies raidstorage.Config.ForceAgain.
type reforcer interface{ ForcedAnew() bool }

// OpenTerm opens the mirrors on the leader, as [Open] does on a standalone server. It gets
// local backends from exporters, the result of [Export], and remote backends from the cluster
// ports of their hosts.
func OpenTerm(
	ctx context.Context, c *config.Config, term Term, exporters map[string]*remote.Exporter, logger *slog.Logger, start opening.Start,
) (*Opened, error) {
	return newOpened(term, exporters).openAll(ctx, c, logger, start)
}

// Backends returns the backends of the named mirror, so that a server can examine them before it opens
// the mirror. term and exporters are those of [OpenTerm], or nil on a standalone server.
func Backends(
	c *config.Config, mirror string, term Term, exporters map[string]*remote.Exporter, logger *slog.Logger,
) ([]storage.Backend, error) {
	var k *config.Mirror
	if i := config.IndexOf(c.Storages, mirror); i >= 0 {
		k, _ = c.Storages[i].Kind.(*config.Mirror)
	}
	if k == nil {
		return nil, &storage.InvalidError{Op: "configuration", Reason: "there is no mirror " + mirror}
	}
	cfg, err := MirrorConfig(k, mirror, logger)
	if term != nil {
		cfg, err = termConfig(c, newOpened(term, exporters), k, mirror, term, logger)
	}
	return cfg.Backends, err
}

// termConfig returns the configuration of a mirror for a term.
func termConfig(c *config.Config, o *Opened, k *config.Mirror, name string, term Term, logger *slog.Logger) (raidstorage.Config, error) {
	defer resignIfDiskHangs(term, ownTempDirs(k))()
	cfg, err := configWithHosts(c, o, k, name, logger)
	if err != nil {
		return cfg, err
	}
	cfg.StateDir, cfg.Membership, cfg.CountStale = "", term.Register(name), countsStale(k)
	if t, ok := term.(reforcer); ok {
		cfg.ForceAgain = t.ForcedAnew()
	}
	return cfg, nil
}

// configWithHosts returns the configuration of a mirror whose backends are opened through their hosts.
// They register with o when they are opened.
func configWithHosts(c *config.Config, o *Opened, k *config.Mirror, name string, logger *slog.Logger) (raidstorage.Config, error) {
	cfg, err := MirrorConfig(k, name, logger)
	if err != nil {
		return cfg, err
	}
	cfg.TempDir = firstWritable(ownTempDirs(k))
	for i, v := range k.Members {
		backend := config.MemberName(name, v.Name)
		open, err := termOpener(c, o, backend, v.Host, clientOptions(k, cfg.TempDir, logger.With("backend", v.Name)))
		if err != nil {
			return cfg, err
		}
		cfg.Backends[i].Near = v.Host == c.Cluster.Self
		cfg.Backends[i].Local = cfg.Backends[i].Local && v.Host == c.Cluster.Self
		cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) {
			s, err := open(ctx)
			if v.Host != c.Cluster.Self {
				o.backends.recordDial(backend, err)
			}
			if err != nil {
				return nil, o.term.Notice(err)
			}
			o.backends.set(backend, s)
			return s, nil
		}
	}
	return cfg, nil
}

// countsStale returns raidstorage.Config.CountStale: it is set in a cluster, unless start-quorum is given.
// It is not part of Digest, because hosts that differ in it can take over from each other.
func countsStale(m *config.Mirror) bool {
	return m.StartQuorum == 0 && slices.ContainsFunc(m.Members, func(v config.Storage) bool { return v.Host != "" })
}

// termOpener returns a function that opens a backend through its host's exporter. Each open
// confirms that the term is still current, because a restarted host has forgotten all terms and
// would export to a stale leader.
func termOpener(c *config.Config, o *Opened, name, host string, client zeoclient.Options) (openFunc, error) {
	term := o.term
	if host == c.Cluster.Self {
		exporter := o.backends.exporters[name]
		if exporter == nil {
			return nil, &storage.InvalidError{Op: "configuration", Reason: "backend " + name + " is not exported by this host"}
		}
		return func(ctx context.Context) (storage.Storage, error) {
			s, err := exporter.Export(ctx, term.Number())
			if err != nil {
				return nil, err
			}
			if err := term.Confirm(ctx); err != nil {
				return nil, errors.Join(err, s.Close())
			}
			return s, nil
		}, nil
	}
	i := slices.IndexFunc(c.Cluster.Hosts, func(h config.Host) bool { return h.Name == host })
	if i < 0 {
		return nil, &storage.InvalidError{Op: "configuration", Reason: "there is no host " + host}
	}
	tlsConfig, err := o.backends.clientTLS(c.Cluster)
	if err != nil {
		return nil, err
	}
	client.CacheBytes, client.Dial = backendCacheBytes, c.Cluster.Dial
	opts := remote.DialOptions{
		Peer: host, Member: name, Host: c.Cluster.Self, Term: term.Number(), Confirm: term.Confirm, TLS: tlsConfig, Client: client,
	}
	return func(ctx context.Context) (storage.Storage, error) {
		opts := opts
		opts.Address = o.backends.address(c.Cluster.Hosts[i])
		if check := c.Cluster.CheckPeer; check != nil && !c.Cluster.Embedded() { // which has rule J8
			if err := check(ctx, opts.Address); err != nil {
				return nil, err
			}
			storage.StillOpening(ctx)
		}
		return remote.Dial(ctx, opts)
	}, nil
}

// resignIfDiskHangs gives up the leadership unless done is called within limits.DiskTimeout. A call to a
// hung disk cannot be cancelled. Abandoning it instead, and retrying in every term, would leak a
// thread each time.
func resignIfDiskHangs(term Term, dirs []string) (done func() bool) {
	return pausetimer.AfterFunc(limits.DiskTimeout, func() {
		_ = term.Notice(&cluster.StalledError{Reason: "no response from the disk that holds " + strings.Join(dirs, " or ")})
	}).Stop
}

// termBackends tracks the backends that the mirrors of a term have open, by MIRROR/BACKEND.
type termBackends struct {
	exporters map[string]*remote.Exporter

	firstDial sync.Once
	dialTLS   func() (*tls.Config, error) // set by firstDial

	mu          sync.Mutex    // guards the fields below
	hosts       []config.Host // as of the last reload
	open        map[string]storage.Storage
	unreachable map[string]net.Addr // backends whose host could not be dialled, with its address
}

// clientTLS returns the configuration for dialing a backend. All backends share one certificate and its sessions.
func (s *termBackends) clientTLS(c *config.Cluster) (*tls.Config, error) {
	s.firstDial.Do(func() { s.dialTLS = config.DialTLS(c) })
	return s.dialTLS()
}

// setHosts records the hosts after a reload.
func (s *termBackends) setHosts(hosts []config.Host) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hosts = hosts
	clear(s.unreachable) // their hosts may have moved or left
}

// address returns the current address of h's cluster port.
func (s *termBackends) address(h config.Host) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.hosts, func(now config.Host) bool { return now.Name == h.Name }); i >= 0 {
		h = s.hosts[i]
	}
	return h.Address.String()
}

func (s *termBackends) set(name string, backend storage.Storage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[name] = backend
}

func (s *termBackends) get(name string) storage.Storage {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open[name]
}

// MirrorStands returns nil if all in-sync backends of one of o.Mirrors confirm that no later term than that of
// [OpenTerm] had begun when it was called. This is sufficient because a new leader first fences
// every backend that it continues with, and stops using the others.
//
// It fails while a membership update is in doubt: the in-sync set is then unknown, and a new leader may
// continue with a backend that this host does not count.
func (o *Opened) MirrorStands(ctx context.Context, mirror string) error {
	record := o.Mirrors[mirror].Status().Membership
	if len(record.InSync) == 0 {
		return fmt.Errorf("mirror %s has no in-sync backend", mirror)
	}
	if o.term.Sent(mirror) > record.Epoch {
		return fmt.Errorf("the membership record of mirror %s is being changed", mirror)
	}
	errs := make([]error, len(record.InSync))
	var wg sync.WaitGroup
	for i, backend := range record.InSync {
		name := config.MemberName(mirror, backend)
		wg.Go(func() {
			s := o.backends.get(name)
			if s == nil {
				errs[i] = fmt.Errorf("backend %s is not open", name)
				return
			}
			_, errs[i] = s.LastTID(ctx) // fails if the host has exported the backend to a later term
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// redialTimeout bounds one connection attempt of RetryReachable.
const redialTimeout = time.Second

// recordDial records whether an attempt to open a backend, named MIRROR/BACKEND, could not connect to its host.
func (s *termBackends) recordDial(backend string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && op.Addr != nil {
		s.unreachable[backend] = op.Addr
	} else {
		delete(s.unreachable, backend)
	}
}

// Retry cancels the retry backoff of a backend that is named as by [config.MemberName].
func (o *Opened) Retry(backend string) {
	mirror, name, _ := strings.Cut(backend, "/")
	if m := o.Mirrors[mirror]; m != nil {
		m.Retry(name)
	}
}

// RetryReachable dials the hosts that refused or ignored the last connection attempt, and cancels the
// retry backoff of the backends whose host accepts connections again. It is for mirrors from [OpenTerm].
func (o *Opened) RetryReachable(ctx context.Context) {
	o.backends.mu.Lock()
	unreachable := maps.Clone(o.backends.unreachable)
	o.backends.mu.Unlock()
	dialer := net.Dialer{Timeout: redialTimeout}
	for backend, addr := range unreachable {
		if conn, err := dialer.DialContext(ctx, addr.Network(), addr.String()); err == nil {
			_ = conn.Close() // nothing was sent
			o.backends.recordDial(backend, nil)
			o.Retry(backend)
		}
	}
}
