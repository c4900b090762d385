package daemon

import (
	"context"
	"errors"
	"net"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/storage"
)

// runStandalone opens the storages, serves them until ctx is done, and closes everything in
// reverse order.
func (d *daemon) runStandalone(ctx context.Context) (err error) {
	if err := d.checkAddressesFree(ctx); err != nil {
		return err
	}
	defer d.watchStandalone(ctx)()
	stopStartupAdmin := d.serveStartup(ctx)
	defer stopStartupAdmin()
	started := d.systemd.extendStartup()
	opened, err := d.openStandalone(ctx)
	started()
	switch {
	case err != nil && ctx.Err() != nil:
		d.logger.Info("stopped during startup", "reason", context.Cause(ctx), "err", err)
		return nil
	case err != nil:
		return err
	}
	d.noteIDs(ctx, opened.Mirrors)
	defer d.noteHalts(ctx, opened.Mirrors)()
	defer func() { err = errors.Join(err, opened.Close()) }()
	s, err := d.newService(opened)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.server.Close()) }()
	listeners, err := d.Config.Server.Listen(ctx)
	if err != nil {
		return err
	}
	stopStartupAdmin()
	api, adminListener, err := s.standaloneAdmin(ctx)
	if err != nil {
		return errors.Join(err, closeListeners(listeners))
	}
	d.writePID()
	return s.serveStandalone(ctx, listeners, api, adminListener)
}

func (d *daemon) openStandalone(ctx context.Context) (*config.Opened, error) {
	cfg, latest := d.Config, d.decisions.latest.Load()
	if d.decisions.dir == "" {
		return cfg.Open(ctx, d.logger)
	}
	if latest.Active() { // after a reopening, systemd's watchdog is armed already
		defer background.Go(ctx, func(ctx context.Context) { d.systemd.feedWatchdog(ctx, func() {}) })()
	}
	s := &site{daemon: d, Barriers: d.decisions.dir, release: func(context.Context, string, string) error { return nil }}
	s.env = startEnv{
		cfg: cfg,
		record: func(mirror string) (*raidstorage.Membership, error) {
			return storedRecord(ctx, cfg, mirror, cfg.Trusts() || latest.Active()), nil
		},
		backends: func(mirror string) ([]storage.Backend, error) { return cfg.Backends(mirror, nil, nil, d.logger) },
	}
	s.reserve = func(ctx context.Context, mirror string, floor storage.TID) error {
		store, err := raidstorage.OpenFileRegister(stateDirs(cfg)[mirror])
		if err != nil {
			return err
		}
		return errors.Join(skipTIDs(ctx, store, floor), store.Close())
	}
	s.open = func(ctx context.Context, env startEnv) (*config.Opened, error) {
		if err := d.prepareStart(ctx, env); err != nil {
			return nil, err
		}
		opened, err := env.cfg.Open(ctx, d.logger)
		d.explainNoRestore(err)
		return opened, d.offerBackups(ctx, env, err)
	}
	return s.start(ctx, "", latest)
}

// storedRecord returns the membership record of a standalone mirror, or nil if it has none. Without read, an
// existing record is returned empty. One that cannot be read is left for the mirror to report.
func storedRecord(ctx context.Context, cfg *config.Config, mirror string, read bool) *raidstorage.Membership {
	if !slices.ContainsFunc(cfg.Alone(), func(v config.Storage) bool { return v.Name == mirror }) {
		return nil
	}
	var record raidstorage.Membership
	if !read {
		return &record
	}
	if store, err := raidstorage.OpenFileRegister(stateDirs(cfg)[mirror]); err == nil {
		defer store.Close() // nothing was written
		record, _ = loadRecord(ctx, store)
	}
	return &record
}

// checkAddressesFree fails early if the server could not listen. A process that holds the address,
// such as a site's old server, often has a backend's file open too. Opening the mirror first would
// degrade that backend while it is still being written, only to exit afterwards.
func (d *daemon) checkAddressesFree(ctx context.Context) error {
	listeners, err := d.Config.Server.Listen(ctx)
	return errors.Join(err, closeListeners(listeners)) // clients must not queue during startup
}

// standaloneAdmin creates the admin API and its listener. Both are nil if the API is disabled.
func (s *service) standaloneAdmin(ctx context.Context) (api *admin.Server, l net.Listener, err error) {
	if s.Config.Admin.Address == nil {
		return nil, nil, nil
	}
	current := s.Config // the reloader serializes its calls
	cfg := s.adminConfig(func(ctx context.Context, file *config.Config, dryRun bool) ([]string, error) {
		return reloadMirrors(ctx, s.opened, current, file, s.logger, dryRun, func(now *config.Config) { current = now })
	})
	cfg.StateDirs = stateDirs(s.Config)
	notes := unmirroredNotes(s.Config)
	cfg.Notes = func() []string { return notes }
	if cfg.Token, cfg.TLS, err = s.adminCredentials(); err != nil {
		return nil, nil, err
	}
	if api, err = admin.New(cfg); err != nil {
		return nil, nil, err
	}
	if l, err = s.listenAdmin(ctx); l == nil {
		return nil, nil, err
	}
	return api, l, nil
}

// serveStandalone serves until ctx is done or a ZEO listener fails.
func (s *service) serveStandalone(ctx context.Context, listeners []net.Listener, api *admin.Server, adminListener net.Listener) error {
	serving, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var group errgroup.Group
	group.Go(func() error {
		s.runChecks(serving, s.describeStandalone)
		return nil
	})
	group.Go(func() error {
		checks := newCheckWarnings(s.opened)
		poll(serving, decisionInterval, func() {
			checks.update(s.checkResult().Findings)
			for _, m := range s.opened.Mirrors {
				warnOfLeftover(m, s.leftover())
			}
		})
		return nil
	})
	s.accept(&group, listeners, fail)
	if api != nil {
		group.Go(func() error { return api.Serve(adminListener) })
	}
	s.printReady(listeners, adminListener)
	s.logger.Info("ready", "listeners", len(listeners), "storages", s.storageNames())
	s.systemd.ready("Serving")
	group.Go(func() error {
		s.systemd.feedWatchdog(serving, s.checkLocks)
		return nil
	})
	<-serving.Done()

	grace, cancel := s.gracePeriod(ctx)
	defer cancel()
	s.systemd.stopping(ctx)
	s.logger.Info("shutting down", "reason", context.Cause(serving), "grace", s.Grace)
	if api != nil {
		// Both shutdowns run concurrently, so that neither a pack nor a vote that never finishes
		// uses up the other's grace period.
		group.Go(func() error { return s.ignoreTimeout(lateOperations, api.Shutdown(grace)) })
	}
	return s.shutdown(grace, &group, s.server.Shutdown)
}

// stateDirs maps the names of the served mirrors to their state directories.
func stateDirs(cfg *config.Config) map[string]string {
	dirs := make(map[string]string)
	for _, s := range cfg.Storages {
		if m, ok := s.Kind.(*config.Mirror); ok && m.StateDir != "" {
			dirs[s.Name] = m.StateDir
		}
	}
	return dirs
}
