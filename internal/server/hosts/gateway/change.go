package gateway

// A reload can add or remove storages. The service then starts or stops serving only those, and keeps the clients of
// the others (rule W20). It does so while it follows, or when its host begins to lead.

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/zeoserver"
)

var errRemoved = errors.New("a storage has been removed")

// storageConfig is the part of a [Config] for one storage. It outlasts services. A storage that is removed and added
// again gets another one.
type storageConfig struct {
	name     string
	tempDir  string
	replicas []Replica
	disks    []*disk // like replicas
}

// lineup is the storages that a gateway is to serve.
type lineup struct {
	storages []*storageConfig
	ctx      context.Context // canceled when there is a later lineup
	cancel   context.CancelFunc
}

// SetStorages replaces the Storages of the configuration, and takes the Replicas and TempDirs of the new ones from
// cfg. A gateway that follows applies that within a second, and one that leads at its next term. Calls must not overlap.
func (g *Gateway) SetStorages(cfg Config) {
	previous, next := g.wanted.Load(), new(lineup)
	for _, name := range cfg.Storages {
		if i := slices.IndexFunc(previous.storages, func(c *storageConfig) bool { return c.name == name }); i >= 0 {
			next.storages = append(next.storages, previous.storages[i])
		} else {
			next.storages = append(next.storages, g.newStorageConfig(cfg, name))
		}
	}
	if slices.Equal(previous.storages, next.storages) {
		return
	}
	next.ctx, next.cancel = context.WithCancel(context.Background())
	g.wanted.Store(next)
	previous.cancel()
}

func (g *Gateway) newStorageConfig(cfg Config, name string) *storageConfig {
	c := &storageConfig{name: name, tempDir: cfg.TempDirs[name], replicas: cfg.Replicas[name]}
	for _, r := range c.replicas {
		timeout, log := cmp.Or(r.ReadTimeout, defaultReadTimeout), g.log.With("storage", name, "backend", r.Name)
		c.disks = append(c.disks, &disk{guard: diskguard.New("backend " + r.Name), timeout: timeout, log: log})
	}
	return c
}

// storageOf returns the current storage with the given configuration, which may be retired, or nil.
func (v *service) storageOf(c *storageConfig) *servedStorage {
	all := v.storages()
	if i := slices.IndexFunc(all, func(s *servedStorage) bool { return s.storageConfig == c }); i >= 0 {
		return all[i]
	}
	return nil
}

// followers has a goroutine for each storage, which follows the leader. One goroutine of the group uses it.
type followers struct {
	v     *service
	group *errgroup.Group
	stops map[*storageConfig]func()
}

// followAll begins to follow with the current storages. ctx is that of group.
func (v *service) followAll(ctx context.Context, group *errgroup.Group) *followers {
	f := &followers{v: v, group: group, stops: make(map[*storageConfig]func())}
	for _, s := range v.storages() {
		f.begin(ctx, s.storageConfig, func(ctx context.Context) error { return v.keepFollowing(ctx, s, s.follow(ctx)) })
	}
	return f
}

func (f *followers) begin(ctx context.Context, c *storageConfig, follow func(context.Context) error) {
	ctx, cancel := context.WithCancelCause(ctx)
	ended := make(chan struct{})
	f.stops[c] = func() {
		cancel(errRemoved)
		<-ended
	}
	f.group.Go(func() error {
		defer close(ended)
		defer cancel(nil)
		if err := follow(ctx); context.Cause(ctx) != errRemoved {
			return err
		}
		return nil
	})
}

// update applies [Gateway.SetStorages] to a service that has started. After an error it must be closed.
func (f *followers) update(ctx context.Context) error {
	wanted := f.v.g.wanted.Load().storages
	for c, stop := range f.stops {
		if slices.Contains(wanted, c) {
			continue
		}
		stop()
		delete(f.stops, c)
		if err := f.v.remove(c); err != nil {
			f.v.closeListeners()
			f.v.cancel() // no other role may continue the service
			return err
		}
	}
	for _, c := range wanted {
		if f.stops[c] == nil {
			f.begin(ctx, c, func(ctx context.Context) error { return f.v.followAdded(ctx, c) })
		}
	}
	return nil
}

// followAdded serves a storage once the leader does. Until then it has no clients, and no failure ends the service.
func (v *service) followAdded(ctx context.Context, c *storageConfig) error {
	for {
		s := v.newAdded(c)
		err := v.followAndInstall(ctx, s)
		if v.storageOf(c) == s && s.ctx.Err() == nil {
			return v.keepFollowing(ctx, s, err)
		}
		s.cancel()
		if err := v.remove(c); err != nil {
			return err
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// newAdded returns a storage that follows no earlier leader than the others do (rule W7).
func (v *service) newAdded(c *storageConfig) *servedStorage {
	s := newServedStorage(v, c)
	for _, other := range v.storages() {
		s.leader.Term = max(s.leader.Term, other.newestTerm())
	}
	return s
}

// remove disconnects the clients of a storage that has no link, and forgets it, if the service has it. It fails if
// other clients are concerned too.
func (v *service) remove(c *storageConfig) error {
	s := v.storageOf(c)
	switch {
	case s == nil:
		return nil
	case len(v.storages()) == 1, s.decidesEarlierVotes():
		return errRemoved
	}
	v.g.log.Info("no longer serving a storage", "storage", s.name)
	v.suspend(s)
	v.renewing.Lock()
	defer v.renewing.Unlock()
	if !v.ending {
		opening.Private[*zeoserver.Server]().Remove(v.server, s.name)
	}
	rest := slices.DeleteFunc(slices.Clone(v.storages()), func(other *servedStorage) bool { return other == s })
	v.served.Store(&rest)
	v.wake()
	return nil
}

// leadWanted is [service.lead] for a service that has started, and whose storages may have changed since.
func (v *service) leadWanted(ctx context.Context, leader *Leader) error {
	wanted := v.g.wanted.Load().storages
	for _, s := range v.storages() {
		if slices.Contains(wanted, s.storageConfig) {
			continue
		}
		if err := v.remove(s.storageConfig); err != nil {
			return err
		}
	}
	if err := v.lead(ctx, leader); err != nil {
		return err
	}
	for _, c := range wanted {
		if v.storageOf(c) != nil {
			continue
		}
		if err := v.leadAndInstall(ctx, v.newAdded(c), leader); err != nil {
			return err
		}
	}
	return nil
}
