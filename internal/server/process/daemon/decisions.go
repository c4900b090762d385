package daemon

// The server watches its state directory for a decision of "zeoraid restore". That needs no admin API and no
// token, and works while the mirrors do not open. decision_site.go applies a decision, and decision_host.go
// gets the leader lock for it.

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
)

const (
	decisionInterval = 250 * time.Millisecond
	stateDirTimeout  = 5 * time.Second
	// warningRecovery is the kind of the warning about a suspended restore or a leftover flag.
	warningRecovery = "recovery-leftover"
)

// The causes with which the server starts again within its process.
var (
	errReopen  = errors.New("reopening for a restore")
	errRefound = errors.New("replacing the embedded etcd for a restore")
)

func reopens(ctx context.Context) bool {
	return context.Cause(ctx) == errReopen || context.Cause(ctx) == errRefound
}

// decisions is what a server process knows about its decision. It outlasts a reopening.
type decisions struct {
	dir     decision.Dir // empty without mirrors
	guard   *diskguard.Guard
	started time.Time
	logger  *slog.Logger

	mu        sync.Mutex // held from a read or write of the file until latest is set
	latest    atomic.Pointer[decision.Decision]
	failure   atomic.Pointer[error] // of the last read
	refounded atomic.Value          // a string: the id of the last decision for which this host has restarted
}

func newDecisions(ctx context.Context, dir string, logger *slog.Logger) *decisions {
	s := &decisions{dir: decision.Dir(dir), guard: diskguard.New(dir), started: time.Now(), logger: logger}
	s.refresh(ctx)
	return s
}

// refresh reads the decision. One that cannot be read counts as none, because the barrier still holds.
func (s *decisions) refresh(ctx context.Context) *decision.Decision {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dir != "" {
		if d, err := diskguard.Call(ctx, s.guard, stateDirTimeout, s.dir.Load, nil); ctx.Err() == nil {
			s.latest.Store(d)
			s.failure.Store(&err)
		}
	}
	return s.latest.Load()
}

// Save implements [decision.Site].
func (s *decisions) Save(d *decision.Decision) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.dir.Save(d)
	if err == nil {
		s.latest.Store(new(*d))
		s.audit(d)
	}
	return err
}

// audit logs the state that the server has just given d.
func (s *decisions) audit(d *decision.Decision) {
	l := s.logger.With("action", "restore", "user", d.User, "sudo_user", d.SudoUser, "command", d.Command)
	switch {
	case d.State == decision.Applied:
		l.Info("audit", "outcome", "succeeded")
	case d.State == decision.Suspended:
		l.Warn("audit", "outcome", "refused", "err", d.Problem)
	case d.Problem != "":
		l.Warn("audit", "outcome", "failed", "err", d.Problem)
	default:
		l.Info("audit", "outcome", "started")
	}
}

// end gives d its final state without applying it, unless the file has changed.
func (s *decisions) end(ctx context.Context, d *decision.Decision, state decision.State, problem string) error {
	lock, err := s.dir.Lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	now, err := s.dir.Load()
	if now == nil || now.ID != d.ID || now.State != d.State {
		return err
	}
	now.State, now.Problem = state, problem
	return s.Save(now)
}

// isFresh reports whether an operator has just made d, for this running process. See [decision.Window].
func (s *decisions) isFresh(d *decision.Decision) bool {
	return d.Active() && d.Stored.After(s.started) && time.Since(d.Stored).Abs() < decision.Window
}

// leftover describes what remains of a recovery and needs an operator, or returns "".
func (d *daemon) leftover() string {
	if latest := d.decisions.latest.Load(); latest != nil && latest.State == decision.Suspended {
		return "a restore was not applied: " + latest.Problem + "; " + restore.Advice(d.Started, "to repeat or withdraw it", restore.Command(d.Started))
	}
	if err := d.decisions.failure.Load(); err != nil && errors.Is(*err, decision.ErrDamaged) {
		return (*err).Error()
	}
	if flag, _ := d.leftoverFlag.Load().(string); flag != "" {
		return "the flag " + flag + " is left over from an earlier start; remove it, and restart the server"
	}
	return ""
}

func warnOfLeftover(m *raidstorage.Mirror, text string) {
	warnIf(m, text != "", raidstorage.Warning{Kind: warningRecovery, Message: text})
}

// installationFinisher returns a function for each poll of the decision. At the start and after each decision, it
// finishes the installations that a crash has interrupted and that no decision resumes, because a later one has
// chosen another backend. Such a backend is out of sync, and could otherwise never be opened and resynced.
// backends returns the configuration with which this process opens its backends.
func (d *daemon) installationFinisher(backends func() *config.Config) func(context.Context, *decision.Decision) {
	due := true
	return func(ctx context.Context, latest *decision.Decision) {
		if due && !latest.Active() {
			for _, v := range backends().Here() {
				if m, ok := v.Kind.(*config.Mirror); ok {
					d.finishInstallations(ctx, v.Name, m)
				}
			}
		}
		due = latest.Active()
	}
}

func (d *daemon) finishInstallations(ctx context.Context, mirror string, m *config.Mirror) {
	for _, v := range m.Members {
		f, ok := v.Kind.(*config.FileStorage)
		if !ok || f.ReadOnly {
			continue
		}
		// On a slow disk, the abandoned call still finishes.
		_ = deadline.Do(ctx, deadline.Abandoning(stateDirTimeout), func(ctx context.Context) error {
			if b := restore.Staging(f); b.Installing() {
				saved, err := b.Install(context.WithoutCancel(ctx))
				d.logger.Warn("resumed the installation of a superseded restore",
					"storage", mirror, "backend", v.Name, "kept", saved, "err", err)
			}
			return nil
		})
	}
}

// watchStandalone calls arrived for each decision that the start of a standalone server has not seen.
func (d *daemon) watchStandalone(ctx context.Context, arrived func()) (stop func()) {
	known, finish := d.decisions.latest.Load(), d.installationFinisher(d.applied)
	return background.Go(ctx, func(ctx context.Context) {
		poll(ctx, decisionInterval, func() {
			now := d.decisions.refresh(ctx)
			finish(ctx, now)
			if now.Active() && (known == nil || now.ID != known.ID) {
				known = now
				arrived()
			}
		})
	})
}
