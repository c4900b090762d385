package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// noControl is the value of -admin that turns the control off.
const noControl = "none"

// defaultControl is where the control is served if nobody says anything else.
const defaultControl = "127.0.0.1:8180"

// defaultGrace leaves time to close the storages before those who run containers, who
// wait 10 s, lose patience.
const defaultGrace = 5 * time.Second

// serveFlags are the flags of serve.
type serveFlags struct {
	config, data, listen, admin, storage string
	logLevel                             slog.Level
	logJSON                              bool
	force                                string
	grace                                time.Duration
	host                                 string
	adopt, yes                           bool
	given                                []string // the flags that were there
}

func (f *serveFlags) register(set *flag.FlagSet) {
	set.StringVar(&f.config, "config", "", "configuration `FILE` in runzeo's ZConfig format, with <raidstorage> sections")
	set.StringVar(&f.config, "C", "", "configuration `FILE`; same as -config, for compatibility with runzeo")
	set.StringVar(&f.data, "data", "zeoraid-data", "`DIR` for the databases; only without -config")
	set.StringVar(&f.listen, "listen", "127.0.0.1:8100", "`ADDRESS` for ZEO clients; only without -config")
	set.StringVar(&f.storage, "storage", "1", "`NAME` of the storage; only without -config")
	set.StringVar(&f.admin, "admin", defaultControl, "`ADDRESS` of the admin API, or \""+noControl+"\" to disable it; overrides the configuration file")
	set.TextVar(&f.logLevel, "log-level", slog.LevelInfo, "log level: debug, info, warn or error; only without <eventlog>")
	set.BoolVar(&f.logJSON, "log-json", false, "log as JSON; only without <eventlog>")
	set.StringVar(&f.force, "force", "", "comma-separated `NAMES` of the backends whose data is authoritative. Transactions that\n"+
		"only other backends have are rolled back at their resync and saved next to their files.\n"+
		"The same names take effect again only after a start without them")
	set.StringVar(&f.host, "host", "", "`NAME` of this host in the <cluster>; by default $HOST, or the host that has an\n"+
		"address of this machine")
	set.BoolVar(&f.adopt, "adopt", false, "move the membership records of this standalone server to etcd, so that the <cluster>\n"+
		"takes over its mirrors; needed only once")
	set.DurationVar(&f.grace, "grace", defaultGrace, "time allowed at shutdown for voted transactions to finish")
	registerYes(set, &f.yes)
}

func (e env) serve(ctx context.Context, args []string) int {
	var f serveFlags
	set := e.flags("zeoraid serve", "", "Serves a mirror to ZEO clients. Without -config, the mirror consists of two file\n"+
		"storages with blobs under -data, which are created if necessary.\n"+
		"SIGTERM and SIGHUP stop the server after voted transactions have finished. SIGUSR2\n"+
		"reopens the log files.\n"+
		"Exit status: 0 stopped by a signal, 1 stopped by SIGHUP and should be restarted, 2\n"+
		"failed to start or failed while running, 3 usage or configuration error.")
	f.register(set)
	if status, ok := e.parse(set, args, 0, len(args)); !ok {
		return status
	}
	if set.NArg() > 0 {
		file := "FILE"
		if _, err := os.Stat(set.Arg(0)); err == nil {
			file = set.Arg(0)
		}
		say(e.stderr, "zeoraid serve: unexpected argument %q", set.Arg(0))
		say(e.stderr, "hint: to use a configuration file, run: zeoraid serve -config %s", file)
		return exitUnknown
	}
	set.Visit(func(g *flag.Flag) { f.given = append(f.given, g.Name) })
	cfg, err := f.load()
	if err != nil {
		for line := range strings.SplitSeq("zeoraid serve: "+err.Error(), "\n") { // one for each fault
			say(e.stderr, "%s", line)
		}
		if wrong, ok := errors.AsType[*config.Error](err); ok && wrong.Late {
			return exitFindings // so that who has started it tries again
		}
		return exitUnknown
	}
	if f.force != "" && !e.confirm(ctx, f.yes, "This serves the data of backend "+f.force+". Transactions that only other backends have are rolled back.") {
		return exitUnknown
	}
	given, err := become(cfg)
	if err != nil {
		say(e.stderr, "zeoraid serve: %v", err)
		if hinted, ok := errors.AsType[*hintedError](err); ok {
			say(e.stderr, "hint: %s", hinted.hint)
		}
		return exitUnknown
	}
	logger, output, err := e.openLog(cfg)
	if err != nil {
		say(e.stderr, "zeoraid serve: %v", err)
		return exitFindings
	}
	defer output.Close()
	for _, w := range cfg.Warnings {
		logger.Warn("configuration warning", "fault", w.String())
	}
	if given > 0 {
		logger.Warn("changed the owner of files created by root", "user", cfg.Runner.User, "files", given)
	}
	if path, owner := foreignOwner(cfg.Here()); os.Geteuid() == 0 && path != "" {
		logger.Warn("running as root on another user's database; that user may be unable to open new files",
			"path", path, "owner", owner, "hint", "add to <runner>: user "+owner)
	}
	p := program{env: e, cfg: cfg, logger: logger, grace: f.grace, adopt: f.adopt, seat: (*config.Cluster).Seat}
	f.force = "" // it is for one start
	p.load = f.load
	ctx, done := heed(ctx, output, e.stderr)
	defer done()
	if err := p.run(ctx); err != nil {
		e.ended(logger, err)
		return exitFindings
	}
	if context.Cause(ctx) == errHangup {
		return exitRestart
	}
	return exitClean
}

// openLog opens the log. The disk of its file may be that of a member, without which a mirror starts.
func (e env) openLog(cfg *config.Config) (*slog.Logger, *config.LogOutput, error) {
	logger, output, err := cfg.Log.Logger(e.stdout, e.stderr)
	mirrored := slices.ContainsFunc(cfg.Storages, func(v config.Storage) bool { _, ok := v.Kind.(*config.Mirror); return ok })
	if err == nil || !mirrored || errors.Is(err, fs.ErrPermission) {
		return logger, output, err
	}
	say(e.stderr, "zeoraid serve: %v; logging to standard error until the next start", err)
	return config.Log{Level: cfg.Log.Level}.Logger(e.stdout, e.stderr)
}

// ended tells why the server ended, to the log and to who has started it. Why a mirror does not
// start is too much for one line.
func (e env) ended(logger *slog.Logger, err error) {
	lines := []string{err.Error()}
	if refused, ok := errors.AsType[*raidstorage.StartError](err); ok {
		before, after, _ := strings.Cut(lines[0], refused.Error())
		lines = refused.Lines()
		lines[0] = before + lines[0]
		lines[len(lines)-1] += after
	}
	logger.Error("server failed", "err", lines[0])
	for _, line := range lines[1:] {
		logger.Error(strings.TrimSpace(line))
	}
	say(e.stderr, "zeoraid serve: %s", lines[0])
	for _, line := range lines[1:] {
		say(e.stderr, "%s", line)
	}
}

// load makes the configuration that the flags ask for.
func (f serveFlags) load() (*config.Config, error) {
	var cfg *config.Config
	var err error
	control := f.admin
	if control == noControl {
		control = ""
	}
	if f.config == "" {
		if cfg, err = config.Default(f.data, f.listen, control, f.storage); err != nil {
			return nil, err
		}
		cfg.Log.Level = f.logLevel
		cfg.Log.Files = []config.LogFile{{Path: "STDERR", Level: f.logLevel, JSON: f.logJSON}}
	} else {
		for _, name := range []string{"data", "listen", "storage"} {
			if slices.Contains(f.given, name) {
				return nil, fmt.Errorf("-%s cannot be combined with -config", name)
			}
		}
		if cfg, err = config.Load(f.config, config.Options{Host: f.host}); err != nil {
			return nil, err
		}
		if len(cfg.Log.Files)+len(cfg.Log.Syslogs) == 0 {
			if cfg.Log.Level == slog.LevelInfo { // the file says nothing else
				cfg.Log.Level = f.logLevel
			}
			cfg.Log.Files = []config.LogFile{{Path: "STDERR", Level: cfg.Log.Level, JSON: f.logJSON}}
		}
	}
	if named := slices.Contains(f.given, "admin"); named || cfg.Admin.Address == nil || f.config == "" {
		if cfg.Admin.Address, err = controlAddress(f.admin); err != nil {
			return nil, err
		}
		cfg.Admin.Optional = !named
	}
	if cfg.Cluster == nil && (f.host != "" || f.adopt) {
		return nil, errors.New("-host and -adopt require a configuration file with a <cluster> section")
	}
	return cfg, f.trust(cfg)
}

func controlAddress(s string) (*config.Address, error) {
	if s == noControl {
		return nil, nil
	}
	a, err := config.ParseAdminAddress(s)
	if err != nil {
		return nil, fmt.Errorf("-admin: %w", err)
	}
	return &a, nil
}

// trust has the mirrors trust the members that -force names.
func (f serveFlags) trust(cfg *config.Config) error {
	if f.force == "" {
		return nil
	}
	for _, name := range strings.Split(f.force, ",") {
		found := false
		for _, s := range cfg.Storages {
			m, ok := s.Kind.(*config.Mirror)
			if ok && slices.ContainsFunc(m.Members, func(v config.Storage) bool { return v.Name == name }) {
				m.Force = append(m.Force, name)
				found = true
			}
		}
		if !found {
			return fmt.Errorf("-force: no mirror has a backend %q", name)
		}
	}
	return nil
}

// program is a server that runs.
type program struct {
	env
	cfg    *config.Config
	logger *slog.Logger
	grace  time.Duration
	load   func() (*config.Config, error) // the configuration as it is now
	works  func()                         // returns if the server's and the mirrors' locks can be had
	adopt  bool                           // move the records of a server that was alone into the cluster
	seat   func(*config.Cluster) (cluster.Seat, error)
}

// run opens everything, serves until ctx ends, and closes everything in the opposite
// order.
func (p program) run(ctx context.Context) (err error) {
	if p.cfg.Cluster != nil {
		return p.runHost(ctx)
	}
	if err := p.addressesFree(ctx); err != nil {
		return err
	}
	removePID := func() {}
	defer func() { removePID() }() // last: another server may have the files then
	ready := systemd{p.logger}.starting()
	opened, err := p.cfg.Open(ctx, p.logger)
	ready()
	switch {
	case err != nil && ctx.Err() != nil:
		p.logger.Info("stopped during startup", "reason", context.Cause(ctx), "err", err)
		return nil
	case err != nil:
		return err
	}
	defer func() { err = errors.Join(err, opened.Close()) }()
	settings := p.cfg.Server.ZEO()
	settings.Storages, settings.TempDirs, settings.Logger = opened.Storages, p.cfg.TempDirs(), p.logger
	server, err := zeoserver.New(settings)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	p.works = func() {
		server.Status()
		for _, m := range opened.Mirrors {
			m.Status()
		}
	}
	listeners, err := p.cfg.Server.Listen(ctx)
	if err != nil {
		return err
	}
	control, listener, err := p.control(ctx, opened, server)
	if err != nil {
		for _, l := range listeners {
			l.Close()
		}
		return err
	}
	removePID = p.writePID()
	return p.serveAll(ctx, server, listeners, control, listener, opened)
}

// addressesFree tells whether the server could listen. Whoever has its address often has a file of the mirror, too, as the
// old server of a site: the mirror would leave that copy out, which goes on to be written to, and end after that.
func (p program) addressesFree(ctx context.Context) error {
	listeners, err := p.cfg.Server.Listen(ctx)
	for _, l := range listeners { // clients must not wait at them until everything is open
		err = errors.Join(err, l.Close())
	}
	return err
}

// writePID writes the pid file, if there is to be one, which remove removes.
func (p program) writePID() (remove func()) {
	path := p.cfg.Server.PIDFile
	if path == "" {
		return func() {}
	}
	if err := os.WriteFile(path, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o644); err != nil {
		p.logger.Error("cannot write pid file", "err", err) // as runzeo does: no reason not to serve
	}
	return func() { os.Remove(path) }
}

// control makes the server of status and control; both are nil if there is none.
func (p program) control(ctx context.Context, opened *config.Opened, server *zeoserver.Server) (*admin.Server, net.Listener, error) {
	if p.cfg.Admin.Address == nil {
		return nil, nil, nil
	}
	token, err := p.readToken()
	if err != nil {
		return nil, nil, err
	}
	r := &reloader{slot: make(chan struct{}, 1), cfg: p.cfg, load: p.load, opened: opened, logger: p.logger}
	control, err := admin.New(admin.Config{Mirrors: opened.Mirrors, Monitors: opened.Monitors, Server: server.Status, Reload: r.reload, Logger: p.logger, Token: token})
	if err != nil {
		return nil, nil, err
	}
	l, err := p.listenControl(ctx)
	if l == nil {
		return nil, nil, err
	}
	return control, l, nil
}

// readToken reads the control's token, empty if it needs none.
func (p program) readToken() (string, error) {
	if p.cfg.Admin.TokenFile == "" {
		return "", nil
	}
	token, err := config.ReadToken(p.cfg.Admin.TokenFile)
	if err != nil {
		return "", fmt.Errorf("admin API: token-file: %w", err)
	}
	return token, nil
}

// listenControl listens for the control; without an error and a listener there is none.
func (p program) listenControl(ctx context.Context) (net.Listener, error) {
	l, err := p.cfg.Admin.Listen(ctx)
	switch {
	case err != nil && p.cfg.Admin.Optional:
		p.logger.Warn("admin API disabled: cannot listen on the default address",
			"err", err, "hint", "zeoraid commands may reach another server at that address; give this server its own address in <admin> or with -admin")
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("admin API: %w", err)
	}
	return l, nil
}

// controlURL is how the verbs name the control that listens on l.
func controlURL(l net.Listener) string {
	if l.Addr().Network() == "unix" {
		return "unix:" + l.Addr().String()
	}
	return "http://" + l.Addr().String()
}

// serveAll serves on all listeners until ctx ends or one of them fails.
func (p program) serveAll(ctx context.Context, server *zeoserver.Server, listeners []net.Listener, control *admin.Server, controlListener net.Listener, opened *config.Opened) error {
	names := slices.Sorted(maps.Keys(opened.Storages))
	var group errgroup.Group
	failed, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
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
	if control != nil {
		ready += ", control " + controlURL(controlListener)
		group.Go(func() error { return control.Serve(controlListener) })
	}
	fmt.Fprintf(p.stdout, "%s, storages %s\n", ready, strings.Join(names, " "))
	p.logger.Info("ready", "listeners", len(listeners), "storages", names)
	systemd{p.logger}.tell(daemon.SdNotifyReady + "\nSTATUS=Serving")
	group.Go(func() error {
		systemd{p.logger}.watch(failed, p.works)
		return nil
	})
	<-failed.Done()

	// What is in flight may end, though ctx has ended.
	ending, done := context.WithTimeout(context.WithoutCancel(ctx), p.grace)
	defer done()
	systemd{p.logger}.tell(daemon.SdNotifyStopping + "\nSTATUS=Stopping")
	p.logger.Info("shutting down", "reason", context.Cause(failed), "grace", p.grace)
	if control != nil {
		// At the same time: a pack or a recovery must not use up what votes have, nor a
		// vote that never ends what they need to end in order.
		group.Go(func() error {
			return p.inTime("admin operations still running after the grace period", control.Shutdown(ending))
		})
	}
	for _, m := range opened.Monitors { // what is still to be told needs time, too
		group.Go(m.Close)
	}
	err := p.inTime("transactions were aborted after the grace period", server.Shutdown(ending))
	return errors.Join(err, group.Wait())
}

// inTime tells the log, and nobody else, that the grace was not enough: to end all the
// same is what it is for.
func (p program) inTime(what string, err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		p.logger.Warn(what, "err", err)
		return nil
	}
	return err
}
