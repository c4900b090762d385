// Package daemon is the server process behind "zeoraid serve". It changes to the configured user,
// opens the log, handles signals and reports to systemd. It then serves the storages, either
// standalone (standalone.go) or as a host of a cluster (host.go).
package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/localuser"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	diskturns "github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// Options configures [Run].
type Options struct {
	// Started is the configuration of the start. Read from it only what no reload can change.
	Started *config.Config
	// Load reads the configuration again, for a reload.
	Load func() (*config.Config, error)
	// File is the configuration file that the checks read, or "". AdminFlag means that a flag overrides its
	// admin address.
	File      string
	AdminFlag bool
	// Grace is the time allowed at shutdown for voted transactions and admin operations.
	Grace time.Duration
	// Adopt moves the membership records of a standalone server into the cluster.
	Adopt bool
	// ForceExact keeps a forced start of a cluster host from extending to mirrors that it does not name.
	ForceExact bool
	// UnqualifiedForce lists the names in -force that name no mirror.
	UnqualifiedForce []string
	// Refound replaces the store of an embedded etcd that has lost most of its members.
	Refound bool
	// Election returns the leader lock. It is called only if Started has a cluster with an external etcd.
	Election func(*config.Cluster) (cluster.Election, error)
	// Stdout receives the lines that announce readiness. Stderr receives the log, unless Started
	// sends it elsewhere. Neither may block: see package logwriter.
	Stdout, Stderr io.Writer
	// OwnsProcess says that the process must be able to exit when Run returns. The server then uses a file
	// process, so the program must implement [fileproc.Command].
	OwnsProcess bool
}

// daemon is a running server process.
type daemon struct {
	Options
	startup progress.Board // the long tasks of the start, or of a takeover
	logger  *slog.Logger
	systemd systemd
	stop    context.CancelCauseFunc // ends Run after a refusal of the loss check, or reopens the server
	refusal atomic.Pointer[refusal] // of the latest forced takeover that the loss check has refused

	// applied returns the last configuration file that the start, a reload or a restore has applied.
	applied func() *config.Config

	disks       *diskturns.Disks // may be nil; see withDisks
	files       *fileproc.Process
	changedUser bool                             // to that of <runner>
	loaded      map[string]string                // see readiness.Server; constant while the checks run
	checked     atomic.Pointer[readiness.Result] // of the last round of checks

	decisions    *decisions
	leftoverFlag atomic.Value // a string: a flag that is ignored because an earlier start has used it
	ownRefound   bool         // Refound comes from a decision, and must not use up the flag
	pidFile      string       // the one that has been written, or ""
}

// Run serves until ctx is done, and returns nil after a clean shutdown. It returns [ErrHangup] if
// SIGHUP caused that shutdown, and a [*UserError] if it cannot run as the configured user.
func Run(ctx context.Context, opts Options) error {
	cfg := opts.Started
	user, sudoUser := localuser.Current() // before the change of user
	startedAs := os.Geteuid()
	chowned, err := applyRunner(cfg)
	if err != nil {
		return err
	}
	files := opts.useFileProcess() // after the change of user, which it inherits
	defer files.Close()
	logger, output, err := opts.openLog(files)
	if err != nil {
		return err
	}
	defer output.Close()
	manager := newSystemd(logger)
	logger = withHints(ctx, manager.extendWhileSaving(), cfg)
	logger.Info("starting", "version", serverid.Version())
	logWarnings(logger, cfg)
	if chowned > 0 {
		logger.Warn("changed the owner of files created by root", "user", cfg.Runner.User, "files", chowned)
	}
	if path, owner := foreignOwner(cfg); os.Geteuid() == 0 && path != "" {
		logger.Warn("running as root on another user's database; that user may be unable to open new files",
			"path", path, "owner", owner, "hint", "add to <runner>: user "+owner)
	}
	ctx, stop := handleSignals(ctx, logger, func() {
		if err := output.Reopen(); err != nil {
			opts.printError(err.Error())
		}
	})
	defer stop()
	if cfg.Trusts() || opts.Refound {
		logger.Warn("audit", "action", "force-start", "user", user, "sudo_user", sudoUser,
			"force", strings.Join(cfg.Trusted(), ","), "refound", opts.Refound, "outcome", "started")
	}

	d := &daemon{Options: opts, logger: logger, systemd: manager, decisions: newDecisions(ctx, cfg.HostStateDir(), logger)}
	d.files, d.changedUser, d.loaded = files, os.Geteuid() != startedAs, make(map[string]string)
	d.disks = openargs.Of(ctx).Disks
	defer d.removePID()
	if err := d.run(progress.WithBoard(ctx, &d.startup)); err != nil {
		lines := running.ErrorLines(err)
		logger.Error("server failed", "err", lines[0])
		for _, line := range lines[1:] {
			logger.Error(strings.TrimSpace(line))
		}
		return err
	}
	if context.Cause(ctx) == ErrHangup {
		return ErrHangup
	}
	return nil
}

// run serves until ctx is done. For a restore, it closes everything and starts again, without the flags of
// the first start.
func (d *daemon) run(parent context.Context) (result error) {
	refoundFlag := d.Refound
	for opts := d.Options; ; d.Options = opts {
		ctx, stop := context.WithCancelCause(parent)
		d.stop, d.applied = stop, func() *config.Config { return d.Started }
		serve := d.runStandalone
		if d.Started.Cluster != nil {
			serve = d.runHost
		}
		err := serve(ctx)
		stop(nil)
		switch cause := context.Cause(ctx); {
		case errtype.Is[*cluster.LossError](cause):
			return cause
		case !reopens(ctx) || parent.Err() != nil:
			return err
		case err != nil: // a failed disk may be the reason for the restore
			d.logger.Warn("unclean shutdown before a restore", "err", err)
			if unsaved, ok := errors.AsType[*rescue.UnsavedError](err); ok {
				defer func() { result = errors.Join(result, unsaved.Group.Wait()) }()
			}
		}
		cfg, err := opts.Load() // reloads may have changed it
		if err != nil {
			d.logger.Warn("cannot read the configuration again; using the one in effect", "err", err)
			cfg = d.applied()
		}
		opts.Started, opts.Adopt, opts.Refound = cfg.Trusting(noBackends), false, context.Cause(ctx) == errRefound
		d.ownRefound = opts.Refound && !refoundFlag
		if opts.Refound {
			if err := member.AllowRefound(cfg.HostStateDir()); err != nil {
				return err
			}
		}
	}
}

// openLog opens the configured log. A server with a mirror falls back to standard error, because
// the log file may be on the disk of a backend that the mirror can start without.
func (o Options) openLog(files *fileproc.Process) (*slog.Logger, *running.LogOutput, error) {
	logger, output, err := running.OpenLog(o.Started.Log, files, o.Stdout, o.Stderr)
	mirrored := slices.ContainsFunc(o.Started.Storages, func(s config.Storage) bool {
		_, ok := s.Kind.(*config.Mirror)
		return ok
	})
	if err == nil || !mirrored || errors.Is(err, fs.ErrPermission) {
		return logger, output, err
	}
	o.printError(err.Error() + "; logging to standard error until the next start")
	return running.OpenLog(config.Log{Level: o.Started.Log.Level}, nil, o.Stdout, o.Stderr)
}

// printError reports a problem of the log itself.
func (o Options) printError(text string) {
	fmt.Fprintln(o.Stderr, plaintext.Line("zeoraid serve: "+text))
}

func logWarnings(logger *slog.Logger, cfg *config.Config) {
	for _, w := range cfg.Warnings {
		logger.Warn("configuration warning", "fault", w.String())
	}
}

// writePID writes the pid file, if one is configured.
func (d *daemon) writePID() {
	if d.pidFile = d.Started.Server.PIDFile; d.pidFile == "" {
		return
	}
	path := d.pidFile
	write := func() error { return os.WriteFile(path, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o644) }
	if err := diskguard.New(path).Do(context.Background(), diskguard.OptionalTimeout, write); err != nil {
		d.logger.Error("cannot write pid file", "err", err) // runzeo also keeps serving
	}
}

// removePID must be called last: scripts take the removal as the signal that the database is free.
func (d *daemon) removePID() {
	if d.pidFile != "" {
		_ = diskguard.New(d.pidFile).Release(func() error { return os.Remove(d.pidFile) }) // it may never have been written
	}
}

// gracePeriod returns the context for a shutdown, which outlives ctx by the grace period.
func (d *daemon) gracePeriod(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), d.Grace)
}

// Log messages for work that outlasts the grace period.
const (
	lateTransactions = "transactions were aborted after the grace period"
	lateOperations   = "admin operations still running after the grace period"
)

// ignoreTimeout takes the result of a shutdown. An expired grace period is logged as message and is
// not a failure, because its purpose is to cut work short.
func (d *daemon) ignoreTimeout(message string, err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		d.logger.Warn(message, "err", err)
		return nil
	}
	return err
}

// poll calls f now and then at every interval, until ctx is done. All polls wake the process together.
func poll(ctx context.Context, interval time.Duration, f func()) {
	for ctx.Err() == nil {
		next := time.After(backoff.UntilTick(interval))
		f()
		select {
		case <-next:
		case <-ctx.Done():
		}
	}
}
