package daemon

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

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// service is a ZEO server with its open storages. A standalone server has one service for its
// lifetime. A cluster host has one for each term in which it leads, with the server of its gateway.
type service struct {
	*daemon
	opened *running.Opened
	server *zeoserver.Server
	tenure *cluster.Tenure // nil on a standalone server
}

// newService creates the ZEO server for opened. The caller must close it.
func (d *daemon) newService(opened *running.Opened) (*service, error) {
	settings := d.Started.Server.ZEO()
	settings.Storages, settings.Logger = opened.Storages, d.logger
	opening.Args(&settings).TempDirs = opened.TempDirs
	server, err := zeoserver.New(settings)
	if err != nil {
		return nil, err
	}
	return &service{daemon: d, opened: opened, server: server}, nil
}

// checkLocks is the liveness check. It blocks if the server or a mirror is deadlocked.
func (s *service) checkLocks() {
	s.server.Status()
	for _, m := range s.opened.Mirrors {
		m.Status()
	}
}

func (s *service) storageNames() []string { return slices.Sorted(maps.Keys(s.opened.Storages)) }

// accept serves ZEO clients on all listeners, and calls fail if a listener fails.
func (s *service) accept(group *errgroup.Group, listeners []net.Listener, fail context.CancelCauseFunc) {
	for _, l := range listeners {
		goServe(group, fail, func() error { return s.server.Serve(l) })
	}
}

// printReady prints the line that scripts wait for. adminListener may be nil.
func (s *service) printReady(listeners []net.Listener, adminListener net.Listener) {
	line := "zeoraid: ready: zeo"
	for _, l := range listeners {
		line += " " + l.Addr().String()
	}
	fmt.Fprintf(s.Stdout, "%s%s, storages %s\n", line, s.adminClause(adminListener), strings.Join(s.storageNames(), " "))
}

// shutdown calls stop, which lets voted transactions finish until ctx is done, and then waits for
// group. The monitors deliver their pending alerts concurrently.
func (s *service) shutdown(ctx context.Context, group *errgroup.Group, stop func(context.Context) error) error {
	for _, m := range s.opened.Monitors {
		group.Go(m.Close)
	}
	err := s.ignoreTimeout(lateTransactions, stop(ctx))
	return errors.Join(err, group.Wait())
}

// adminConfig returns the part of the admin API's configuration that refers to the service.
func (s *service) adminConfig(apply applyFunc) admin.Config {
	r := &reloader{load: s.Load, applied: s.applied, logger: s.logger, systemd: s.systemd, apply: apply, slot: make(chan struct{}, 1)}
	cfg := admin.Config{
		Mirrors:    s.opened.Mirrors,
		Monitors:   s.opened.Monitors,
		Schedulers: s.opened.Schedulers,
		Server:     s.server.Status,
		ZEO:        s.server,
		Backups:    s.backups,
		Reload:     r.reload,
		Logger:     s.logger,
	}
	if addresses := s.Started.Server.Addresses; len(addresses) > 0 {
		cfg.ZEOAddress = hintAddress(addresses[0], nil)
	}
	return cfg
}

// identityOf returns [adminctl.Process.Identity] for the configuration in effect.
func identityOf(current func() *config.Config) func() serverid.Identity {
	return func() serverid.Identity { return current().Identity() }
}

// goServe runs serve in group, and passes its error to fail at once.
func goServe(group *errgroup.Group, fail context.CancelCauseFunc, serve func() error) {
	group.Go(func() error {
		err := serve()
		if err != nil {
			fail(err)
		}
		return err
	})
}

func closeListeners(listeners []net.Listener) (err error) {
	for _, l := range listeners {
		err = errors.Join(err, l.Close())
	}
	return err
}

// adminCredentials reads the token and the TLS settings of the admin API. Each is zero if it is not configured.
func (d *daemon) adminCredentials() (token string, secure *tls.Config, err error) {
	if secure, err = d.Started.Admin.ServerTLS(); err != nil {
		return "", nil, fmt.Errorf("admin API: ssl: %w", err)
	}
	if path := d.Started.Admin.TokenFile; path != "" {
		if token, err = config.ReadToken(path); err != nil {
			return "", nil, fmt.Errorf("admin API: token-file: %w", err)
		}
		d.loaded["token-file"] = readiness.Digest(token)
	}
	return token, secure, nil
}

// listenAdmin listens on the admin address. It returns nil, nil if that fails and the address is
// optional.
func (d *daemon) listenAdmin(ctx context.Context) (net.Listener, error) {
	l, err := d.Started.Admin.Listen(ctx)
	switch {
	case err != nil && d.Started.Admin.Optional:
		d.logger.Warn("admin API disabled: cannot listen on the default address",
			"err", err, "hint", "zeoraid commands may reach another server at that address; give this server its own address in <admin> or with -admin")
		cmdline.SetAdmin(d.logger, noAdmin)
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("admin API: %w", err)
	}
	cmdline.SetAdmin(d.logger, hintAddress(*d.Started.Admin.Address, l))
	return l, nil
}

// adminClause returns the part of a startup line that gives the admin address, in the form that the
// flag -admin takes. It is empty if l is nil.
func (d *daemon) adminClause(l net.Listener) string {
	switch {
	case l == nil:
		return ""
	case l.Addr().Network() == "unix":
		return ", control unix:" + l.Addr().String()
	case d.Started.Admin.TLS != nil:
		return ", control https://" + l.Addr().String()
	}
	return ", control http://" + l.Addr().String()
}

// applyFunc applies a configuration file that was read again, and returns the changes, one per line.
type applyFunc func(ctx context.Context, file *config.Config, dryRun bool) ([]string, error)

// reloader applies an edited configuration file to the open mirrors.
type reloader struct {
	load    func() (*config.Config, error)
	applied func() *config.Config
	logger  *slog.Logger
	systemd systemd
	apply   applyFunc
	slot    chan struct{} // one slot, held for a whole reload
}

// loadError refuses a reload because the file does not load. Unlike a plain refusal, it keeps the cause.
type loadError struct {
	*storage.InvalidError
	cause error
}

func (e *loadError) Unwrap() []error { return []error{e.InvalidError, e.cause} }

// reload implements [admin.Config.Reload].
func (r *reloader) reload(ctx context.Context, dryRun bool) ([]string, error) {
	select {
	case r.slot <- struct{}{}:
		defer func() { <-r.slot }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	cfg, err := r.load()
	if err != nil {
		return nil, &loadError{&storage.InvalidError{Op: "reload", Reason: plaintext.Line(err.Error())}, err}
	}
	if !dryRun {
		defer r.systemd.reloading()()
		logWarnings(r.logger, cfg)
	}
	var lines []string
	if err = checkNewArchives(ctx, r.applied(), cfg); err == nil {
		lines, err = r.apply(ctx, cfg, dryRun)
	}
	if err != nil {
		r.logger.Warn("reload refused", "dry_run", dryRun, "difference", strings.Join(lines, "; "), "err", err)
	}
	return lines, err
}

func differenceLines(d config.Difference) []string {
	lines := slices.Concat(d.Hosts, d.Sites)
	for _, change := range d.Changes {
		lines = append(lines, "mirror "+d.Mirror+": "+change)
	}
	return lines
}
