package daemon

// A standalone server opens and closes single databases while it serves the others. Nothing but the file records which it
// serves, so a crash at any step leaves those of the file.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// changeDatabases applies a file with other mirrors. The caller holds s.changing.
func (s *standalone) changeDatabases(ctx context.Context, file *config.Config, dryRun bool) ([]string, error) {
	have := s.current.Load()
	lines, err := s.describeDatabases(ctx, have, file, s.decisions.dir)
	if err != nil {
		return nil, err
	}
	c := changedDatabases(have, file)
	lines = append(lines, canceledPacks(s.opened, c.removed)...)
	file = file.Trusting(noBackends) // -force applies only to a start
	switch {
	case dryRun:
		return lines, nil
	case len(c.added) > 0:
		return lines, s.addDatabases(ctx, file, c.added)
	}
	return lines, s.inServeLoop(ctx, func(serving context.Context) error {
		defer progress.Start(ctx, "closing the removed databases").End()
		s.removeDatabases(serving, file, c.removed)
		return nil
	})
}

// inServeLoop has serve call change, while nothing else uses the maps of the open mirrors. It returns the result,
// or the error of ctx if the call has not begun.
func (s *standalone) inServeLoop(ctx context.Context, change func(serving context.Context) error) error {
	result := make(chan error, 1)
	run := func(serving context.Context) {
		s.stopWatching()
		defer s.watchMirrors(serving)
		defer background.Go(serving, func(ctx context.Context) { s.systemd.feedWatchdog(ctx, func() {}) })()
		result <- change(serving)
	}
	select {
	case s.changes <- run:
		return <-result
	case <-ctx.Done():
		return ctx.Err()
	}
}

// addDatabases opens the named mirrors of file, and serves them. After an error they are closed.
func (s *standalone) addDatabases(ctx context.Context, file *config.Config, names []string) error {
	apart, err := s.openAdded(s.withDisks(ctx), file)
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return notAdded(err)
	}
	joined := false
	err = s.inServeLoop(ctx, func(serving context.Context) error {
		joined = true
		if err := s.serveAdded(serving, apart, file, names); err != nil {
			s.removeDatabases(serving, s.current.Load(), names)
			return notJoined(err, names)
		}
		return nil
	})
	if !joined {
		return errors.Join(err, apart.Close())
	}
	return err
}

// notJoined is [notAdded] for mirrors that have opened. If a served storage is the cause, their sections are correct.
func notJoined(err error, added []string) error {
	if cause, ok := errors.AsType[*running.StorageError](err); ok && !slices.Contains(added, cause.Name) {
		return refuseReload("no database was added: %v; repeat the reload when that storage accepts commits again", err)
	}
	return notAdded(err)
}

// openAdded opens the mirrors of file that are not served, with the checks of a start.
func (s *standalone) openAdded(ctx context.Context, file *config.Config) (*running.Opened, error) {
	defer progress.Start(ctx, "opening the added databases").End()
	site := s.standaloneSite(ctx, file, false, func(ctx context.Context, env startEnv) (*running.Opened, error) {
		return s.opened.OpenApart(ctx, env.cfg, nil, s.logger, env.start())
	})
	site.env.served = mirrorNames(s.current.Load())
	if err := site.Open(ctx, nil); err != nil {
		return nil, err
	}
	hasFailed := func(b raidstorage.BackendStatus) bool { return b.State == raidstorage.StateFailed }
	if err := awaitBackends(ctx, site.opened, hasFailed); err != nil {
		return nil, errors.Join(err, site.opened.Close())
	}
	return site.opened, nil
}

// serveAdded runs in the serve loop. After an error, the caller must remove the named mirrors.
func (s *standalone) serveAdded(ctx context.Context, apart *running.Opened, file *config.Config, names []string) error {
	if err := s.opened.Join(ctx, apart, file, s.logger); err != nil {
		return err
	}
	for _, name := range names {
		if err := opening.Private[*zeoserver.Server]().Add(s.server, name, s.opened.Storages[name]); err != nil {
			return &running.StorageError{Name: name, Err: err}
		}
	}
	s.useDatabases(ctx, file)
	for _, name := range names {
		s.markOpen(name)
	}
	return nil
}

// removeDatabases closes the named mirrors, and puts file into effect, which lacks them. It runs in the serve loop.
func (s *standalone) removeDatabases(ctx context.Context, file *config.Config, names []string) {
	s.closureReports.set(ctx, mirrorNames(file))
	grace, cancel := s.gracePeriod(ctx)
	defer cancel()
	s.warnIfUnclean(s.ignoreTimeout(lateTransactions, s.server.Suspend(grace, names...)))
	grace, cancel = s.gracePeriod(ctx)
	defer cancel()
	for _, name := range names {
		opening.Private[*zeoserver.Server]().Remove(s.server, name)
		s.warnIfUnclean(s.ignoreTimeout(lateOperations, controlOf(s.api).Remove(grace, name)))
	}
	remaining := s.opened.Mirrors[mirrorNames(file)[0]]
	siblings.Of(remaining).RecordReferences(context.WithoutCancel(ctx))
	s.closeMirrors(names)
	s.opened.Forget(file, names)
	s.useDatabases(ctx, file)
}

// useDatabases puts file into effect, whose mirrors are the open ones.
func (s *standalone) useDatabases(ctx context.Context, file *config.Config) {
	s.current.Store(file)
	s.noteMirrors(ctx)
	s.closureReports.set(ctx, mirrorNames(file))
	controlOf(s.api).SetStateDirs(stateDirs(file))
	cmdline.SetSeveral(s.logger, len(file.Storages) > 1)
	s.logger.Info("serving other databases", "storages", s.storageNames())
}
