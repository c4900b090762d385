package daemon

import (
	"context"
	"errors"
	"net"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/storage"
)

// lead implements [cluster.Config.Lead]: it serves the mirrors for one term. It listens only when
// everything is open, because ZEO clients abandon an address that accepts them and does not serve
// them.
func (h *host) lead(ctx context.Context, t *cluster.Tenure) (err error) {
	opened, err := h.openTerm(ctx, t)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, opened.Close()) }()
	cfg := h.cfg.Load()
	settings := cfg.Server.ZEO()
	settings.Fresh = t.Fresh
	s, err := h.newService(cfg, opened, settings)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.server.Close()) }()
	listeners, err := cfg.Server.Listen(ctx)
	if err != nil {
		return err
	}
	h.service.Store(s)
	defer h.service.Store(nil)
	var api *admin.Server // answers for the mirrors of this term
	if h.api != nil {
		if api, err = h.newAdmin(s.adminConfig(h.cfg.Load(), h.cfg.Store)); err != nil {
			return errors.Join(err, closeListeners(listeners))
		}
		h.api.Lead(api)
	}
	t.Serving(cluster.Service{Works: s.checkLocks, Stands: opened.Stands, Commits: s.canCommit})
	return h.serveTerm(ctx, s, listeners, api)
}

// serveTerm serves ZEO clients until ctx is done or a listener fails. It then shuts down api, which
// may be nil.
func (h *host) serveTerm(ctx context.Context, s *service, listeners []net.Listener, api *admin.Server) error {
	serving, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var group errgroup.Group
	s.accept(&group, listeners, fail)
	group.Go(func() error {
		h.watchHosts(serving, s.opened)
		return nil
	})
	s.printReady(listeners, nil)
	systemd{h.logger}.status("Leading")
	<-serving.Done()

	systemd{h.logger}.status(statusStandby)
	grace, cancel := h.gracePeriod(ctx)
	defer cancel()
	if api != nil {
		group.Go(func() error {
			h.api.Lead(nil)
			return h.ignoreTimeout(lateOperations, api.Shutdown(grace))
		})
	}
	if _, fenced := errors.AsType[*storage.DeposedError](context.Cause(ctx)); fenced {
		return errors.Join(s.server.Close(), group.Wait()) // nothing in flight can succeed
	}
	return s.shutdown(grace, &group)
}

// openTerm opens the mirrors. It discards the commits whose loss an operator has accepted only if
// the mirrors do not open otherwise, and only once.
func (h *host) openTerm(ctx context.Context, t *cluster.Tenure) (*config.Opened, error) {
	cfg, none := h.cfg.Load(), func(*config.Mirror) []string { return nil }
	if !t.ForcedAtStart() { // another host has led since, or -force is left over from an earlier start
		cfg = cfg.Trusting(none)
	}
	opened, err := cfg.OpenTerm(ctx, t, h.exporters, h.logger)
	if _, refused := errors.AsType[*raidstorage.StartError](err); refused && t.ForcedAnew() {
		h.logger.Warn("forced takeover: mirrors failed to open; discarding commits stored only on other hosts", "err", err)
		cfg = cfg.Trusting(h.localBackends)
		opened, err = cfg.OpenTerm(ctx, t, h.exporters, h.logger)
	}
	if err != nil {
		return nil, err
	}
	h.cfg.Store(cfg.Trusting(none)) // -force applies to one start
	return opened, nil
}

func (h *host) localBackends(m *config.Mirror) (names []string) {
	for _, b := range m.Members {
		if b.Host == h.name {
			names = append(names, b.Name)
		}
	}
	return names
}

// canCommit reports whether every mirror accepts commits, or is blocked by something that would
// block another leader too.
func (s *service) canCommit() bool {
	for _, m := range s.opened.Mirrors {
		if st := m.Status(); st.Condition == raidstorage.Failed && st.Blocked == "" {
			return false
		}
	}
	return true
}
