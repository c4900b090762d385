package daemon

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// standalone is a server without a cluster.
type standalone struct {
	*service
	listeners     []net.Listener
	decided       chan struct{}              // signals a new decision
	changes       chan func(context.Context) // see inServeLoop
	api           *admin.Server              // nil if the admin API is disabled
	adminListener net.Listener               // likewise
	// current is the configuration in effect.
	current atomic.Pointer[config.Config]
	// changing is held during a reload or a restore, which alone change current and the set of open mirrors.
	changing       sync.Mutex
	cancelReload   atomic.Pointer[context.CancelCauseFunc] // of the latest one
	closures       closures
	closureReports *mirrorTasks // they run reportClosure
	checks         *checkWarnings
	stopWatching   func()            // ends what watchMirrors has begun
	halts          map[string]func() // the results of noteHalt for the open mirrors
	unsaved        []*rescue.Group   // still saving the deleted files of mirrors that a restore has closed
}

func (s *standalone) announceDecision() {
	select {
	case s.decided <- struct{}{}:
	default:
	}
}

// runStandalone opens the storages, serves them until ctx is done, and closes everything in
// reverse order.
func (d *daemon) runStandalone(ctx context.Context) (err error) {
	if err := d.checkAddressesFree(ctx); err != nil {
		return err
	}
	s := &standalone{decided: make(chan struct{}, 1), changes: make(chan func(context.Context)), halts: make(map[string]func())}
	s.closureReports = newMirrorTasks(s.reportClosure)
	s.current.Store(d.Started)
	d.applied = s.current.Load
	var isOpen atomic.Bool
	defer d.watchStandalone(ctx, func() {
		s.announceDecision()
		if !isOpen.Load() { // the start may be waiting for the backends that are to be restored
			d.stop(errReopen)
		}
	})()
	stopStartupAdmin := d.serveStartup(ctx)
	defer func() {
		if l := stopStartupAdmin(); l != nil {
			l.Close() // unless the start has failed, the admin API has closed it, and reported any error
		}
	}()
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
	isOpen.Store(true)
	if s.service, err = d.newService(opened); err != nil {
		return errors.Join(err, opened.Close())
	}
	s.checks = newCheckWarnings(opened)
	s.noteMirrors(ctx)
	defer func() { err = errors.Join(err, s.close()) }()
	startupListener := stopStartupAdmin()
	if s.listeners, err = d.Started.Server.Listen(ctx); err != nil {
		return err
	}
	if s.api, s.adminListener, err = s.standaloneAdmin(ctx, startupListener); err != nil {
		return errors.Join(err, closeListeners(s.listeners))
	}
	return s.serve(ctx)
}

func (s *standalone) close() error {
	err := errors.Join(s.server.Close(), s.opened.Close())
	s.noteClosed(s.storageNames())
	for _, group := range s.unsaved {
		err = errors.Join(err, group.Wait())
	}
	return err
}

func (d *daemon) openStandalone(ctx context.Context) (*running.Opened, error) {
	cfg, latest := d.Started, d.decisions.latest.Load()
	if d.decisions.dir == "" {
		return running.Open(ctx, cfg, d.logger)
	}
	if latest.Active() { // after a reopening, systemd's watchdog is armed already
		defer background.Go(ctx, func(ctx context.Context) { d.systemd.feedWatchdog(ctx, func() {}) })()
	}
	open := func(ctx context.Context, env startEnv) (*running.Opened, error) {
		return running.OpenWithStart(ctx, env.cfg, d.logger, env.start())
	}
	return d.standaloneSite(ctx, cfg, cfg.Trusts() || latest.Active(), open).start(ctx, "", latest)
}

// standaloneSite returns a site that opens its mirrors with open. An ordinary start need not read their records.
func (d *daemon) standaloneSite(ctx context.Context, cfg *config.Config, readRecords bool,
	open func(context.Context, startEnv) (*running.Opened, error)) *site {
	s := &site{daemon: d, Barriers: d.decisions.dir, release: func(context.Context, string, string) error { return nil }}
	s.env = startEnv{
		cfg: cfg,
		record: func(mirror string) (*raidstorage.Membership, error) {
			return storedRecord(ctx, cfg, mirror, readRecords), nil
		},
		backends: func(mirror string) ([]storage.Backend, error) {
			return running.Backends(cfg, mirror, nil, nil, d.logger)
		},
	}
	s.reserve = func(ctx context.Context, mirror string, floor storage.TID) error {
		store, err := raidstorage.OpenFileRegister(stateDirs(cfg)[mirror])
		if err != nil {
			return err
		}
		return errors.Join(skipTIDs(ctx, store, floor), store.Close())
	}
	s.open = func(ctx context.Context, env startEnv) (*running.Opened, error) {
		if err := d.prepareStart(ctx, env); err != nil {
			return nil, explainBlockage(env, err)
		}
		opened, err := open(ctx, env)
		d.explainNoRestore(err)
		return opened, d.offerBackups(ctx, env, explainBlockage(env, err))
	}
	return s
}

// storedRecord returns the membership record of a standalone mirror, or nil if it has none. Without read, an
// existing record is returned empty. One that cannot be read is left for the mirror to report.
func storedRecord(ctx context.Context, cfg *config.Config, mirror string, read bool) *raidstorage.Membership {
	if !slices.ContainsFunc(running.Alone(cfg), func(v config.Storage) bool { return v.Name == mirror }) {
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
	return config.CheckAddresses(ctx, d.Started.Server)
}

// standaloneAdmin creates the admin API and its listener, unless the start has opened one. Both are nil if the API is disabled.
func (s *standalone) standaloneAdmin(ctx context.Context, open *sharedListener) (api *admin.Server, l net.Listener, err error) {
	if s.Started.Admin.Address == nil {
		return nil, nil, nil
	}
	cfg := s.adminConfig(s.apply)
	cfg.StateDirs = s.openStateDirs()
	opening.Args(&cfg).Identity = identityOf(s.current.Load)
	notes := unmirroredNotes(s.Started)
	cfg.Notes = func() []string { return notes }
	if cfg.Token, cfg.TLS, err = s.adminCredentials(); err != nil {
		return nil, nil, err
	}
	if api, err = s.newAdminServer(cfg); err != nil {
		return nil, nil, err
	}
	if open != nil {
		cmdline.SetAdmin(s.logger, hintAddress(*s.Started.Admin.Address, open))
		return api, open, nil
	}
	if l, err = s.listenAdmin(ctx); l == nil {
		return nil, nil, err
	}
	return api, l, nil
}

// apply implements applyFunc.
func (s *standalone) apply(ctx context.Context, file *config.Config, dryRun bool) (lines []string, err error) {
	refusal := &storage.InvalidError{Op: "reload", Reason: errRestoring.Error() + "; repeat the reload when it has ended"}
	if !s.changing.TryLock() {
		return nil, refusal
	}
	defer s.changing.Unlock()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.cancelReload.Store(&cancel)
	if closed := s.closedMirrors(); len(closed) > 0 {
		return nil, &storage.InvalidError{Op: "reload", Reason: "mirror " + closed[0] + ": " + s.whyClosed(closed[0])}
	}
	if changedDatabases(s.current.Load(), file).isEmpty() {
		lines, err = reloadMirrors(ctx, s.opened, s.current.Load(), file, s.logger, dryRun, s.current.Store)
	} else {
		lines, err = s.changeDatabases(ctx, file, dryRun)
	}
	if errors.Is(err, context.Canceled) && context.Cause(ctx) == errRestoring {
		return lines, refusal
	}
	return lines, err
}

var errRestoring = errors.New("a restore is being applied")

// lockForRestore locks s.changing, or returns the error of ctx. It cancels a reload, which may be waiting for a client
// that never finishes its commit.
func (s *standalone) lockForRestore(ctx context.Context) error {
	for !s.changing.TryLock() {
		if cancel := s.cancelReload.Load(); cancel != nil {
			(*cancel)(errRestoring)
		}
		if err := backoff.Sleep(ctx, decisionInterval); err != nil {
			return err
		}
	}
	return nil
}

func (s *standalone) announceReady() {
	s.writePID()
	s.printReady(s.listeners, s.adminListener)
	s.logger.Info("ready", "listeners", len(s.listeners), "storages", s.storageNames())
	s.systemd.ready("Serving")
}

// watchMirrors starts the checks and warnings of the mirrors that are open now.
func (s *standalone) watchMirrors(ctx context.Context) {
	s.stopWatching = background.Go(ctx, func(ctx context.Context) {
		var group sync.WaitGroup
		defer group.Wait()
		group.Go(func() { s.runChecks(ctx, s.current.Load, s.describeStandalone) })
		group.Go(func() { s.systemd.feedWatchdog(ctx, s.checkLocks) })
		poll(ctx, decisionInterval, func() {
			s.checks.update(s.checkResult().Findings)
			for _, m := range s.opened.Mirrors {
				warnOfLeftover(m, s.leftover())
			}
		})
	})
}

// serve serves and applies decisions until ctx is done or a ZEO listener fails.
func (s *standalone) serve(ctx context.Context) error {
	serving, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var group errgroup.Group
	if s.api != nil {
		group.Go(func() error { return s.api.Serve(s.adminListener) })
	}
	s.closureReports.set(serving, mirrorNames(s.current.Load()))
	defer s.closureReports.set(serving, nil)
	s.announceReady()
	s.watchMirrors(serving)
	defer func() { s.stopWatching() }()
	s.accept(&group, s.listeners, fail)
	for serving.Err() == nil {
		select {
		case <-serving.Done():
		case <-s.decided:
			s.applyDecision(serving)
		case change := <-s.changes:
			change(serving)
		}
	}

	grace, cancel := s.gracePeriod(ctx)
	defer cancel()
	s.systemd.stopping(ctx)
	s.logger.Info("shutting down", "reason", context.Cause(serving), "grace", s.Grace)
	// Both shutdowns run concurrently, so that neither a pack nor a vote that never finishes
	// uses up the other's grace period.
	if s.api != nil {
		group.Go(func() error { return s.ignoreTimeout(lateOperations, s.api.Shutdown(grace)) })
	}
	return s.shutdown(grace, &group, s.server.Shutdown)
}

// openStateDirs is like stateDirs, without the mirrors that a failed restore has left closed.
func (s *standalone) openStateDirs() map[string]string {
	dirs := stateDirs(s.current.Load())
	maps.DeleteFunc(dirs, func(name, _ string) bool { return s.opened.Mirrors[name] == nil })
	return dirs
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
