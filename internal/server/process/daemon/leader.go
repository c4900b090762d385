package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// lead implements [cluster.Config.Lead]: it opens the mirrors for one term, and has the gateway serve
// them.
func (h *host) lead(ctx context.Context, t *cluster.Tenure) (err error) {
	current := &turn{t, h.decisions.latest.Load()}
	changes := &changer{host: h, tenure: t}
	h.fileMu.Lock() // see useDatabases
	h.turns.term.Store(current)
	h.fileMu.Unlock()
	defer func() {
		h.turns.term.Store(nil)
		if file := changes.next.Load(); file != nil {
			h.useDatabases(context.WithoutCancel(ctx), file)
		}
	}()
	opened, err := h.openTurn(ctx, current)
	if err != nil {
		changes.next.Store(h.removalByRestarts(failedStorages(err)))
		return err
	}
	defer func() { err = errors.Join(err, opened.Close()) }()
	defer h.service.Store(nil)
	defer h.rememberHalts(opened.Mirrors)
	changes.opened = opened
	l := &leadership{host: h, tenure: t, opened: opened, changes: changes}
	h.changing.Store(l.changes)
	defer h.changing.Store(nil)
	if err := l.serveClients(ctx); err != nil {
		return err
	}
	return l.run(ctx)
}

// leadership is the state of a host while it has the mirrors of a term open.
type leadership struct {
	*host
	tenure  *cluster.Tenure
	opened  *running.Opened
	changes *changer
	termAPI *admin.Server // answers for the mirrors; nil if the admin API is disabled
	serving bool          // the gateway serves the mirrors
}

// serveClients has the gateway serve the mirrors.
func (l *leadership) serveClients(ctx context.Context) error {
	t := l.tenure
	ready := func(server *zeoserver.Server, listeners []net.Listener) (err error) {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		s := &service{l.daemon, l.opened, server, t}
		l.service.Store(s)
		if l.api != nil {
			if l.termAPI, err = l.newAdmin(l.changes.adminConfig(s)); err != nil {
				return err
			}
			l.api.Lead(l.termAPI)
		}
		commits := func() bool { return l.commits(s) }
		t.Serving(cluster.Service{Works: s.checkLocks, Commits: commits, Suits: l.suits, BeforeUpdate: l.beforeUpdate})
		s.printReady(listeners, nil)
		return nil
	}
	err := l.gateway.Lead(ctx, gateway.Leader{Term: t.Number(), Storages: l.opened.Storages, Fresh: l.fresh, Ready: ready})
	l.serving = err == nil
	return t.Notice(err)
}

// run leads until ctx is done.
func (l *leadership) run(ctx context.Context) error {
	l.systemd.status("Leading")
	ctx, fail := context.WithCancelCause(ctx)
	var group errgroup.Group
	group.Go(func() error {
		l.watchHosts(ctx, l.opened)
		return nil
	})
	group.Go(func() error {
		l.watchFaults(ctx)
		return nil
	})
	group.Go(func() error {
		l.dropHungBackends(ctx)
		return nil
	})
	group.Go(func() error {
		l.changes.noteServed(ctx)
		l.changes.settle(ctx)
		return nil
	})
	err := l.serveUnlessIsolated(ctx)
	fail(err)

	l.systemd.status(statusStandby)
	grace, cancel := l.gracePeriod(ctx)
	defer cancel()
	group.Go(func() error { return l.stopAPI(grace) })
	if !l.serving {
		return errors.Join(err, group.Wait())
	}
	if _, fenced := errors.AsType[*storage.DeposedError](context.Cause(ctx)); fenced || l.cutOffFromSuccessor() {
		l.gateway.Depose() // nothing in flight can succeed
		return group.Wait()
	}
	return l.service.Load().shutdown(grace, &group, l.gateway.StepDown)
}

// stopAPI shuts the term's admin server down. Its operations may finish until ctx is done.
func (l *leadership) stopAPI(ctx context.Context) error {
	api := l.termAPI
	l.termAPI = nil
	if api == nil {
		return nil
	}
	l.api.Lead(nil)
	return l.ignoreTimeout(lateOperations, api.Shutdown(ctx))
}

// openTerm opens the mirrors. It discards the commits whose loss an operator has accepted only if
// the mirrors do not open otherwise, and only once.
func (h *host) openTerm(ctx context.Context, t *cluster.Tenure, env startEnv) (*running.Opened, error) {
	if err := h.yieldToRestorer(ctx, env); err != nil {
		return nil, t.Notice(err)
	}
	if err := h.prepareStart(ctx, env); err != nil {
		return nil, h.noteRefusal(ctx, t, err)
	}
	opened, err := running.OpenTerm(ctx, env.cfg, t, h.exporters(), h.logger, env.start())
	if refused := refusedMirrors(err); refused != nil && env.decision == nil && h.mayDiscardCommits(t) {
		forced, failed := h.forceRefused(ctx, env, refused)
		if failed != nil {
			return nil, h.noteRefusal(ctx, t, failed)
		}
		if forced != nil {
			h.logger.Warn("forced takeover: mirrors failed to open; discarding commits stored only on other hosts",
				"trusted", forced.Trusted(), "err", err)
			opened, err = running.OpenTerm(ctx, forced, t, h.exporters(), h.logger, opening.Start{})
		}
	}
	if err != nil {
		h.explainNoRestore(err)
		return nil, err
	}
	h.forgetForce()
	return opened, nil
}

// mayDiscardCommits reports whether an operator has just forced this takeover, and has left the choice of
// the backends to the host.
func (h *host) mayDiscardCommits(t *cluster.Tenure) bool {
	return t.ForcedAnew() && !(h.ForceExact && t.ForcedAtStart())
}

func (h *host) startEnv(ctx context.Context, cfg *config.Config, t *cluster.Tenure) startEnv {
	store, embedded := h.election.(interface{ Refounded() bool })
	env := startEnv{
		cfg:            cfg,
		forcedTakeover: t.ForcedAnew() && !t.ForcedAtStart(),
		forceAgain:     t.ForcedAnew(),
		refounded:      embedded && store.Refounded(),
		backends: func(mirror string) ([]storage.Backend, error) {
			return running.Backends(cfg, mirror, t, h.exporters(), h.logger)
		},
	}
	env.record = func(mirror string) (*raidstorage.Membership, error) {
		ctx, cancel := context.WithTimeout(ctx, examine.Timeout)
		defer cancel()
		var record raidstorage.Membership
		var err error
		if t.Forced() || h.ownBid() != nil {
			record, err = loadRecord(ctx, t.Register(mirror))
		} else { // a failover saves the round trip for the checkpoint
			record, err = t.Register(mirror).Load(ctx)
		}
		if record.Epoch == 0 {
			return nil, err
		}
		return &record, err
	}
	return env
}

// yieldToRestorer keeps a host without restore-if-missing from starting a mirror empty that another
// host would restore.
func (h *host) yieldToRestorer(ctx context.Context, env startEnv) error {
	if !slices.ContainsFunc(env.cfg.Storages, func(s config.Storage) bool { record, _ := env.record(s.Name); return record == nil }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	hosts, err := h.election.Hosts(ctx) // the runner may not have polled them yet
	if err != nil {
		return err
	}
	own := backupDigests(env.cfg)
	for _, other := range hosts {
		for mirror, digest := range other.Backups {
			onlyOtherIsMarked := strings.HasSuffix(digest, restoreMark) && !strings.HasSuffix(own[mirror], restoreMark)
			if !onlyOtherIsMarked || env.forcedTakeover || env.cfg.Trusts() {
				continue
			}
			if record, err := env.record(mirror); record == nil {
				return cmp.Or(err, fmt.Errorf("storage %s: host %s has restore-if-missing, but this host does not; %s",
					mirror, other.Name, hintSameFile))
			}
		}
	}
	return nil
}

// canCommit reports whether every mirror accepts commits, or is blocked by something that would
// block another leader too.
func (s *service) canCommit() bool {
	for _, m := range s.opened.Mirrors {
		if hasFailed(m) {
			return false
		}
	}
	return true
}
