package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// lead serves the mirrors for a term, see cluster.Config. The order matters to clients: ZEO's give an address
// up that accepts them and does not serve them, so nobody listens before everything is open.
func (h *host) lead(ctx context.Context, t *cluster.Tenure) (err error) {
	opened, err := h.openTerm(ctx, t)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, opened.Close()) }()
	cfg := h.cfg.Load()
	settings := cfg.Server.ZEO()
	settings.Storages, settings.TempDirs, settings.Logger, settings.Fresh = opened.Storages, cfg.TempDirs(), h.logger, t.Fresh
	server, err := zeoserver.New(settings)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	listeners, err := cfg.Server.Listen(ctx)
	if err != nil {
		return err
	}
	works := func() {
		server.Status()
		for _, m := range opened.Mirrors {
			m.Status()
		}
	}
	h.works.Store(&works)
	h.opened.Store(opened)
	defer h.works.Store(nil)
	defer h.opened.Store(nil)
	answer, err := h.answerFor(opened, server)
	if err != nil {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
		return err
	}
	t.Serving(cluster.Service{Works: works, Stands: opened.Stands, Commits: func() bool { return commits(opened) }})
	return h.serveTerm(ctx, server, listeners, opened, answer)
}

// answerFor has the control answer for the mirrors of a term, until done is called.
func (h *host) answerFor(opened *config.Opened, server *zeoserver.Server) (done func(context.Context) error, err error) {
	if h.control == nil {
		return func(context.Context) error { return nil }, nil
	}
	r := &reloader{slot: make(chan struct{}, 1), cfg: h.cfg.Load(), load: h.load, opened: opened, logger: h.logger, loaded: h.cfg.Store}
	control, err := admin.New(h.controlled(admin.Config{Mirrors: opened.Mirrors, Monitors: opened.Monitors, Server: server.Status, Reload: r.reload}))
	if err != nil {
		return nil, err
	}
	h.control.Lead(control)
	return func(ending context.Context) error {
		h.control.Lead(nil)
		return h.inTime("admin operations still running after the grace period", control.Shutdown(ending))
	}, nil
}

// serveTerm serves ZEO clients until ctx ends, or a listener fails. answered ends what the control does.
func (h *host) serveTerm(ctx context.Context, server *zeoserver.Server, listeners []net.Listener, opened *config.Opened, answered func(context.Context) error) error {
	names := slices.Sorted(maps.Keys(opened.Storages))
	failed, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var group errgroup.Group
	ready := "zeoraid: ready: zeo"
	for _, l := range listeners {
		ready += " " + l.Addr().String()
		group.Go(func() error {
			err := server.Serve(l)
			if err != nil {
				cancel(err)
			}
			return err
		})
	}
	group.Go(func() error {
		h.watchHosts(failed, opened)
		return nil
	})
	fmt.Fprintf(h.stdout, "%s, storages %s\n", ready, strings.Join(names, " "))
	systemd{h.logger}.tell("STATUS=Leading")
	<-failed.Done()
	systemd{h.logger}.tell("STATUS=Standing by")
	ending, done := context.WithTimeout(context.WithoutCancel(ctx), h.grace)
	defer done()
	group.Go(func() error { return answered(ending) })
	if _, deposed := errors.AsType[*raidstorage.DeposedError](context.Cause(ctx)); deposed {
		return errors.Join(server.Close(), group.Wait()) // nothing in flight can succeed
	}
	for _, m := range opened.Monitors { // what is still to be told needs time, too
		group.Go(m.Close)
	}
	return errors.Join(h.inTime("transactions were aborted after the grace period", server.Shutdown(ending)), group.Wait())
}

// openTerm opens the mirrors. What an operator has accepted to lose is given up only if they do not open
// otherwise, and once.
func (h *host) openTerm(ctx context.Context, t *cluster.Tenure) (*config.Opened, error) {
	cfg, nobody := h.cfg.Load(), func(*config.Mirror) []string { return nil }
	if !t.ForcedAtStart() { // others have led since -force was given, or it is left from an earlier start
		cfg = cfg.Trusting(nobody)
	}
	opened, err := cfg.OpenTerm(ctx, t, h.lenders, h.logger)
	_, refused := errors.AsType[*raidstorage.StartError](err)
	if refused && t.ForcedAnew() {
		h.logger.Warn("forced takeover: mirrors failed to open; discarding commits stored only on other hosts", "err", err)
		cfg = cfg.Trusting(func(m *config.Mirror) []string {
			var own []string
			for _, v := range m.Members {
				if v.Host == h.name {
					own = append(own, v.Name)
				}
			}
			return own
		})
		opened, err = cfg.OpenTerm(ctx, t, h.lenders, h.logger)
	}
	if err != nil {
		return nil, err
	}
	h.cfg.Store(cfg.Trusting(nobody)) // what -force says is for one start
	return opened, nil
}
