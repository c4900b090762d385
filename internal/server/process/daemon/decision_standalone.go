package daemon

// A running standalone server closes only the mirrors of a decision, and keeps serving its other storages, even
// if the restore fails (rule O15).

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
)

// applyDecision applies the stored decision, or reopens the whole server for it.
func (s *standalone) applyDecision(ctx context.Context) {
	lock, err := s.decisions.dir.Lock(ctx)
	if errors.Is(err, decision.ErrBusy) {
		s.announceDecision()
		return
	} else if err != nil {
		s.logger.Error("cannot lock the decision of a restore", "err", err)
		return
	}
	defer lock.Close()
	d, _ := s.decisions.dir.Load() // the status reports a damaged file
	if !d.Active() {
		return
	}
	var names []string
	for _, c := range d.Choices {
		names = append(names, c.Mirror)
	}
	addsMirror := slices.ContainsFunc(names, func(name string) bool { return mirrorNamed(s.current.Load(), name) == nil })
	if addsMirror || len(names) == len(s.current.Load().Storages) {
		s.stop(errReopen)
		return
	}
	if s.lockForRestore(ctx) != nil {
		return
	}
	defer s.changing.Unlock()
	s.stopWatching()
	err = s.restoreMirrors(ctx, d, names)
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		s.logger.Error("restore failed; serving only the other storages", "err", err)
		for _, name := range s.closedMirrors() {
			s.closures.set(name, closure{failure: strings.ReplaceAll(err.Error(), "\n", "; ")})
		}
	}
	s.announceReady()
	s.watchMirrors(ctx)
}

// restoreMirrors closes the named mirrors, applies d, and serves all closed mirrors again.
func (s *standalone) restoreMirrors(ctx context.Context, d *decision.Decision, names []string) error {
	s.logger.Info("closing mirrors for a restore", "storages", names, "grace", s.Grace)
	defer background.Go(ctx, func(ctx context.Context) { s.systemd.feedWatchdog(ctx, func() {}) })()
	grace, cancel := s.gracePeriod(ctx)
	defer cancel()
	s.warnIfUnclean(s.ignoreTimeout(lateTransactions, s.server.Suspend(grace, names...)))
	grace, cancel = s.gracePeriod(ctx)
	defer cancel()
	for _, name := range names {
		s.warnIfUnclean(s.markClosed(grace, name))
	}
	s.closeMirrors(names)

	closed := s.closedMirrors()
	s.rereadMirrors(closed)
	site := s.standaloneSite(ctx, s.current.Load(), true, func(ctx context.Context, env startEnv) (*running.Opened, error) {
		return s.opened, s.opened.ReopenMirrors(ctx, env.cfg, s.logger, env.start())
	})
	site.env.served = slices.Collect(maps.Keys(s.opened.Mirrors))
	if err := decision.Start(ctx, site, "", d); err != nil {
		s.closeMirrors(closed)
		return err
	}
	s.noteMirrors(ctx)
	for i, name := range closed {
		if err := s.server.Resume(name, s.opened.Storages[name]); err != nil {
			s.closeMirrors(closed[i:])
			return err
		}
		s.markOpen(name)
	}
	return nil
}

func (s *standalone) closeMirrors(names []string) {
	s.warnIfUnclean(s.opened.CloseMirrors(names...))
	s.noteClosed(names)
}

// warnIfUnclean only logs err, because a failed disk may be the reason for the restore or the removal.
func (s *standalone) warnIfUnclean(err error) {
	if err != nil {
		s.logger.Warn("unclean shutdown of a mirror", "err", err)
	}
	if unsaved, ok := errors.AsType[*rescue.UnsavedError](err); ok {
		s.unsaved = append(s.unsaved, unsaved.Group)
	}
}

func (s *standalone) closedMirrors() []string {
	return slices.DeleteFunc(mirrorNames(s.current.Load()), func(name string) bool { return s.opened.Mirrors[name] != nil })
}

// rereadMirrors takes the sections of the named mirrors from the file, as the command has done. The operator may
// have replaced their backends there.
func (s *standalone) rereadMirrors(names []string) {
	file, err := s.Load()
	if err != nil {
		s.logger.Warn("cannot read the configuration again; using the one in effect", "err", err)
		file = s.current.Load()
	}
	next := *s.current.Load()
	next.Storages = slices.Clone(next.Storages)
	for _, v := range file.Storages {
		if _, isMirror := v.Kind.(*config.Mirror); isMirror && slices.Contains(names, v.Name) {
			next.Storages[slices.IndexFunc(next.Storages, func(old config.Storage) bool { return old.Name == v.Name })] = v
		}
	}
	s.current.Store(next.Trusting(noBackends))
}
