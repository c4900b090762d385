package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// adminDisabled is the value of -admin that disables the admin API.
const adminDisabled = "none"

// defaultAdminAddress applies if neither a flag nor the configuration file sets one.
const defaultAdminAddress = "127.0.0.1:8180"

// defaultGrace leaves time to close the storages within the 10 s after which container runtimes
// kill a process.
const defaultGrace = 5 * time.Second

type serveFlags struct {
	config, data, listen, admin, storage string
	logLevel                             slog.Level
	logJSON                              bool
	force                                string
	grace                                time.Duration
	host                                 string
	adopt, refound, yes                  bool
	runzeo                               runzeoFlags
	given                                []string // the flags that were set explicitly
}

func (f *serveFlags) register(set *flag.FlagSet) {
	set.StringVar(&f.config, "config", "", "configuration `FILE` in runzeo's ZConfig format, with <raidstorage> sections")
	set.StringVar(&f.config, "C", "", "configuration `FILE`; same as -config, for compatibility with runzeo")
	set.StringVar(&f.data, "data", "zeoraid-data", "`DIR` for the databases; only without -config")
	set.StringVar(&f.listen, "listen", "127.0.0.1:8100", "`ADDRESS` for ZEO clients; only without -config")
	set.StringVar(&f.storage, "storage", "1", "`NAME` of the storage; only without -config")
	set.StringVar(&f.admin, "admin", defaultAdminAddress, "`ADDRESS` of the admin API, or \""+adminDisabled+"\" to disable it; overrides the configuration file")
	set.TextVar(&f.logLevel, "log-level", slog.LevelInfo, "log level: debug, info, warn or error; only without <eventlog>")
	set.BoolVar(&f.logJSON, "log-json", false, "log as JSON; only without <eventlog>")
	set.StringVar(&f.force, "force", "", "comma-separated `NAMES` of the backends whose data is authoritative. Transactions that\n"+
		"only other backends have are rolled back at their resync and saved next to their files.\n"+
		"A name applies to every mirror that has such a backend; MIRROR/NAME applies to one.\n"+
		"The same names take effect again only after a start without them")
	set.StringVar(&f.host, "host", "", "`NAME` of this host in the <cluster>; by default $HOST, or the host that has an\n"+
		"address of this machine")
	set.BoolVar(&f.adopt, "adopt", false, "move the membership records of this standalone server to etcd, so that the <cluster>\n"+
		"takes over its mirrors; needed only once")
	set.BoolVar(&f.refound, "refound", false, "replace the embedded etcd after most hosts have lost its data for good. Start all surviving\n"+
		"hosts with it, and then run switchover -force. It takes effect again only after a start\n"+
		"without it")
	set.DurationVar(&f.grace, "grace", defaultGrace, "time allowed at shutdown for voted transactions to finish")
	registerYes(set, &f.yes)
	f.runzeo.register(set)
}

func (e env) serve(ctx context.Context, args []string) int {
	var f serveFlags
	set := e.newFlagSet("zeoraid serve", "", "Serves a mirror to ZEO clients. Without -config, the mirror consists of two file\n"+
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
		printLine(e.stderr, "zeoraid serve: unexpected argument %q", set.Arg(0))
		printLine(e.stderr, "hint: to use a configuration file, run: zeoraid serve -config %s", file)
		return exitUnknown
	}
	set.Visit(func(g *flag.Flag) { f.given = append(f.given, g.Name) })
	load := f.loader()
	cfg, err := f.loadAtStart()
	if err != nil {
		for line := range strings.SplitSeq("zeoraid serve: "+err.Error(), "\n") { // one line per fault
			printLine(e.stderr, "%s", line)
		}
		if invalid, ok := errors.AsType[*config.Error](err); ok && invalid.Late {
			return exitFindings // a disk may be mounted later, so the service manager should retry
		}
		return exitUnknown
	}
	if f.force != "" && !e.confirm(ctx, f.yes, "This serves the data of backend "+f.force+". Transactions that only other backends have are rolled back.") {
		return exitUnknown
	}
	exact := strings.Contains(f.force, "/")
	unqualified := slices.DeleteFunc(strings.Split(f.force, ","), func(name string) bool {
		return name == "" || strings.Contains(name, "/")
	})
	f.force = "" // it applies to this start, not to reloads
	return e.serveStatus(daemon.Run(ctx, daemon.Options{
		Started: cfg, Load: load, Grace: f.grace, Adopt: f.adopt, Refound: f.refound, ForceExact: exact, UnqualifiedForce: unqualified,
		File: f.config, AdminFlag: slices.Contains(f.given, "admin"), Election: config.Election,
		Stdout: e.stdout, Stderr: e.stderr, OwnsProcess: e.ownsProcess,
	}))
}

// serveStatus prints why the server has stopped, and returns the exit status.
func (e env) serveStatus(err error) int {
	switch {
	case err == nil:
		return exitClean
	case errors.Is(err, daemon.ErrHangup):
		return exitRestart
	}
	lines := running.ErrorLines(err)
	lines[0] = "zeoraid serve: " + lines[0]
	for _, line := range lines {
		printLine(e.stderr, "%s", line)
	}
	if user, ok := errors.AsType[*daemon.UserError](err); ok {
		e.printHint(user.Hint)
		return exitUnknown
	}
	return exitFindings
}

// watchdog is the hidden command that a cluster host runs as its watchdog process.
func (e env) watchdog(lease string) int {
	if err := daemon.RunWatchdog(lease); err != nil {
		printLine(e.stderr, "zeoraid %s: %v", daemon.WatchdogCommand, err)
		return exitFindings
	}
	return exitClean
}

// member is the hidden command that a cluster host runs as its embedded etcd. The server logs the error.
func (e env) member() int {
	if err := member.Run(os.Stdin, e.stdout); err != nil {
		printLine(e.stderr, "%v", err)
		return exitFindings
	}
	return exitClean
}

// loader returns a function that builds the configuration from the flags and the configuration file.
func (f serveFlags) loader() func() (*config.Config, error) {
	loadFile := config.Loader(f.config, config.Options{Host: f.host})
	return func() (*config.Config, error) { return f.load(loadFile) }
}

// loadAtStart builds the configuration for a process that may still have to change its user.
func (f serveFlags) loadAtStart() (*config.Config, error) {
	prober := daemon.NewProber()
	defer prober.Close()
	return f.load(config.Loader(f.config, config.Options{Host: f.host, FileProcess: prober}))
}

func (f serveFlags) load(loadFile func() (*config.Config, error)) (*config.Config, error) {
	var cfg *config.Config
	var err error
	control := f.admin
	if control == adminDisabled {
		control = ""
	}
	if len(f.runzeo.files) > 0 && (f.config != "" || slices.Contains(f.given, "data") || slices.Contains(f.given, "storage")) {
		return nil, errors.New("-f cannot be combined with -config, -data or -storage; list all storages in a configuration file")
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
		if cfg, err = loadFile(); err != nil {
			return nil, err
		}
		if len(cfg.Log.Files)+len(cfg.Log.Syslogs) == 0 {
			if cfg.Log.Level == slog.LevelInfo { // the file has not changed the default
				cfg.Log.Level = f.logLevel
			}
			cfg.Log.Files = []config.LogFile{{Path: "STDERR", Level: cfg.Log.Level, JSON: f.logJSON}}
		}
	}
	if named := slices.Contains(f.given, "admin"); named || cfg.Admin.Address == nil || f.config == "" {
		if cfg.Admin.Address, err = parseAdminFlag(f.admin); err != nil {
			return nil, err
		}
		cfg.Admin.Optional = !named
	}
	if cfg.Cluster == nil && (f.host != "" || f.adopt) {
		return nil, errors.New("-host and -adopt require a configuration file with a <cluster> section")
	}
	if f.refound && (cfg.Cluster == nil || !cfg.Cluster.Embedded()) {
		return nil, errors.New("-refound requires an embedded etcd: a <cluster> with secret-file and without the key etcd")
	}
	return cfg, errors.Join(f.runzeo.apply(cfg), f.applyForce(cfg))
}

func parseAdminFlag(s string) (*config.Address, error) {
	if s == adminDisabled {
		return nil, nil
	}
	a, err := config.ParseAdminAddress(s)
	if err != nil {
		return nil, fmt.Errorf("-admin: %w", err)
	}
	return &a, nil
}

// applyForce adds the backends that -force names to [config.Mirror.Force].
func (f serveFlags) applyForce(cfg *config.Config) error {
	if f.force == "" {
		return nil
	}
	for _, name := range strings.Split(f.force, ",") {
		found := false
		for _, s := range cfg.Storages {
			m, ok := s.Kind.(*config.Mirror)
			for i := 0; ok && i < len(m.Members); i++ {
				if backend := m.Members[i].Name; name == backend || name == config.MemberName(s.Name, backend) {
					m.Force = append(m.Force, backend)
					found = true
				}
			}
		}
		if !found {
			return fmt.Errorf("-force: no mirror has a backend %q", name)
		}
	}
	return nil
}
