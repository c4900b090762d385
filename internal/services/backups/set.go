// Package backups runs the archivers of one mirror, and gives the mirror their protection: packs wait for them,
// repairs read from them, their alerts become warnings, and commits stop if an archive shows that the mirror is
// outdated (block.go). The server and package backup both use it.
package backups

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/present"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// backupFlushTimeout bounds the final upload. It is short, because clients wait for it in a
	// switchover, and whatever is left stays in the log for the next run.
	backupFlushTimeout = 2 * time.Second
	// backupStopTimeout is how long a stopped archiver is waited for. Its disk may hang.
	backupStopTimeout = backupFlushTimeout + time.Second
	backupPoll        = time.Second
)

// alertFailing is the kind of alert for an error that the archiver has not classified yet.
const alertFailing = "failing"

// Backup is an archiver, or what a <backup> section and its mirror supply to create one.
type Backup struct {
	Name string
	// Archiver is the archiver of a Go program. If it is set, the fields below are not.
	Archiver *archive.Archiver

	URL                        string
	Interval, Retention        time.Duration
	NoExpire, RestoreIfMissing bool
	Store                      archive.Store
	// Args are the arguments with which a command opens the archive, or nil if it needs the section.
	Args []string
	// Section is comparable. A backup whose section is unchanged keeps running.
	Section any
	// Options reads the key file.
	Options func() (archive.Options, error)
	// TempDir returns the default for Options.TempDir.
	TempDir func(*tempdir.Disks) string
	// Mounts returns the mount points of the mirror's directories on a host.
	Mounts func(host string) []string
}

// Status is the state of a running [Backup].
type Status struct {
	Name string
	URL  string
	archive.Status
}

// Set runs the archivers of one mirror. It exists before the mirror is opened, so that it also
// limits a pack that the mirror resumes by itself.
type Set struct {
	// Related means that the server has other mirrors.
	Related atomic.Bool

	logger  *slog.Logger
	mirror  *raidstorage.Mirror // set by Start, as are source, stop and release
	source  archive.Source
	stop    func()
	release func() // ends the wait of commits for the archives

	refreshing sync.Mutex // taken before mu and the mirror's lock; guards raised
	raised     map[string]raidstorage.Warning

	mu      sync.Mutex // guards the fields below, and those of the runners
	runners []*backupRunner
	retired []*backupRunner // stopped, but perhaps still flushing
	closed  bool
}

// backupRunner is one backup with one configuration.
type backupRunner struct {
	cfg     Backup
	created time.Time
	done    chan struct{}

	stop     context.CancelFunc // nil until it is started
	archiver *archive.Archiver  // nil until the key has been read
	err      error              // why archiver is nil
	flushErr error              // of the final upload of cfg.Archiver; read it only after done is closed
	outdated error              // why commits are blocked
	awaited  bool               // commits wait for its first answer
}

func newBackupRunners(backups []Backup) (all []*backupRunner) {
	for _, v := range backups {
		all = append(all, &backupRunner{cfg: v, archiver: v.Archiver, created: time.Now(), done: make(chan struct{})})
	}
	return all
}

// NewSet returns the backups of a mirror that is about to be opened. It starts nothing.
func NewSet(backups []Backup, logger *slog.Logger) *Set {
	return &Set{logger: logger, runners: newBackupRunners(backups)}
}

// Attach makes the mirror that cfg configures consult the backups. s may be nil.
func (s *Set) Attach(cfg *raidstorage.Config) {
	if s != nil {
		cfg.PackLimit, cfg.Archives = s.PackLimit, s.archives
	}
}

// Start starts the archivers of an open mirror. Only commits wait for the archives.
func (s *Set) Start(m *raidstorage.Mirror, host string, term uint64) {
	record := m.Status().Membership
	// An ordinary start empties the range once anything has been committed.
	forced := record.GivenUp != nil && record.GivenUp.After != record.GivenUp.Through
	s.mirror, s.source = m, archive.Source{Storage: m, ID: record.Mirror, Host: host, Term: term, Forced: forced}
	s.stop = background.Go(context.Background(), func(ctx context.Context) {
		for backoff.Sleep(ctx, backoff.UntilTick(backupPoll)) == nil {
			s.Refresh()
		}
	})
	s.holdCommits()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.startRunnersLocked()
}

// Replace makes next the set of backups. Those that are unchanged keep running.
func (s *Set) Replace(next []Backup) {
	s.replace(newBackupRunners(next))
	s.updateBlock()
}

func (s *Set) replace(next []*backupRunner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return
	}
	s.retired = slices.DeleteFunc(s.retired, (*backupRunner).ended)
	for _, old := range s.runners {
		if i := slices.IndexFunc(next, func(r *backupRunner) bool { return r.cfg.Section == old.cfg.Section }); i >= 0 {
			next[i] = old
		} else {
			for _, r := range next { // another interval is no decision about an outdated database
				if r.cfg.URL == old.cfg.URL {
					r.outdated, r.awaited = old.outdated, old.awaited
				}
			}
			old.stop()
			s.retired = append(s.retired, old)
		}
	}
	s.runners = next
	s.startRunnersLocked()
}

// startRunnersLocked starts the runners that are new.
func (s *Set) startRunnersLocked() {
	predecessors := slices.Clone(s.retired)
	for _, r := range s.runners {
		if r.stop != nil {
			continue
		}
		var ctx context.Context
		ctx, r.stop = context.WithCancel(context.Background())
		go func() { // Close waits, unless a disk hangs
			defer close(r.done)
			awaitRunners(predecessors) // one of them may be writing to the same archive
			if archiver := r.cfg.Archiver; archiver != nil {
				s.follow(r, archiver)
				r.flushErr = archiver.Run(ctx, s.source)
			} else {
				s.run(ctx, r)
			}
		}()
	}
}

func (r *backupRunner) ended() bool {
	select {
	case <-r.done:
		return true
	default:
		return false
	}
}

func awaitRunners(all []*backupRunner) {
	late := time.NewTimer(backupStopTimeout)
	defer late.Stop()
	for _, r := range all {
		select {
		case <-r.done:
		case <-late.C:
			return
		}
	}
}

// loggerOf returns the logger of r, which directs the commands in hints to its archive.
func (s *Set) loggerOf(r *backupRunner) *slog.Logger {
	return cmdline.WithBackup(s.logger, r.cfg.Name, r.cfg.Args)
}

// run creates the archiver of a section, and archives until ctx is done. It retries a key file that is missing, malformed or wrong.
func (s *Set) run(ctx context.Context, r *backupRunner) {
	logger, disks := s.loggerOf(r), new(tempdir.Disks)
	var points []string
	if r.cfg.RestoreIfMissing {
		points = r.cfg.Mounts(s.source.Host)
	}
	for {
		var archiver *archive.Archiver
		opts, err := r.cfg.Options()
		if err == nil {
			opts.TempDir = cmp.Or(opts.TempDir, r.cfg.TempDir(disks))
			archiver, err = archive.NewArchiver(r.cfg.Store, archive.Config{
				Options:      opts,
				Interval:     r.cfg.Interval,
				Retention:    r.cfg.Retention,
				NoExpire:     r.cfg.NoExpire,
				Replaceable:  r.cfg.RestoreIfMissing,
				Mounts:       points,
				FlushTimeout: backupFlushTimeout,
				Logger:       logger,
			})
		}
		s.mu.Lock()
		r.archiver, r.err = archiver, err
		s.mu.Unlock()
		if err == nil {
			s.follow(r, archiver)
			if err := s.runWithKey(ctx, archiver, r.cfg, opts.Key); err != nil && ctx.Err() != nil {
				logger.Warn("backup stopped before it had caught up", "err", err)
			}
		} else {
			s.setAnswered(r)
			r.watchClaims(ctx, s.source, opts.Key, logger)
		}
		if backoff.Sleep(ctx, backupPoll) != nil {
			return
		}
	}
}

// watchClaims shows for a while that this server runs, although it cannot use its key. It returns early
// if the key file holds another key than rejected.
func (r *backupRunner) watchClaims(ctx context.Context, source archive.Source, rejected []byte, logger *slog.Logger) {
	ctx, cancel := context.WithTimeout(ctx, 10*backupPoll)
	defer cancel()
	defer background.Go(ctx, func(ctx context.Context) {
		for backoff.Sleep(ctx, backupPoll) == nil {
			if opts, err := r.cfg.Options(); err == nil && !bytes.Equal(opts.Key, rejected) {
				cancel()
			}
		}
	})()
	if keyless, err := archive.NewArchiver(r.cfg.Store, archive.Config{Interval: r.cfg.Interval, Logger: logger}); err == nil {
		keyless.WatchClaims(ctx, source)
	}
}

// runWithKey runs archiver until ctx is done, or until it is refused and the key file holds another
// key. A reload would not notice that, because the configuration is unchanged.
func (s *Set) runWithKey(ctx context.Context, archiver *archive.Archiver, cfg Backup, key []byte) error {
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	watcher.Go(func() {
		for backoff.Sleep(ctx, backupPoll) == nil {
			if !slices.ContainsFunc(archiver.Status().Alerts, func(a archive.Alert) bool { return a.Kind == archive.AlertRefused }) {
				continue
			}
			if opts, err := cfg.Options(); err == nil && !bytes.Equal(opts.Key, key) {
				stop()
			}
		}
	})
	return archiver.Run(ctx, s.source)
}

// PackLimit implements [raidstorage.Config.PackLimit]: the slowest backup sets the limit.
func (s *Set) PackLimit() (limit storage.TID, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	limit = storage.MaxTID
	for _, r := range s.runners { // each call also hurries that archiver
		if r.archiver == nil {
			err = fmt.Errorf("backup %s has not started", r.cfg.Name)
		} else if tid, unknown := r.archiver.PackLimit(); unknown != nil {
			err = fmt.Errorf("backup %s: %w", r.cfg.Name, unknown)
		} else {
			limit = min(limit, tid)
		}
	}
	return limit, err
}

// archives implements [raidstorage.Config.Archives]. It looks up each archiver when it is used, because
// a scrub can begin before the archivers have started.
func (s *Set) archives() (all []raidstorage.Archive) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.runners {
		current := func() (*archive.Archiver, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return r.archiver, cmp.Or(r.err, errors.New("the backup has not started"))
		}
		all = append(all, raidstorage.Archive{
			Name: r.cfg.Name,
			Blobs: func(ctx context.Context) (raidstorage.ArchivedBlobs, error) {
				archiver, err := current()
				if archiver == nil {
					return nil, err
				}
				return archiver.Blobs(ctx)
			},
			Iterate: func(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
				archiver, err := current()
				if archiver == nil {
					return func(yield func(*storage.Transaction, error) bool) { yield(nil, err) }
				}
				return archiver.Iterate(ctx, from, through)
			},
			Recheck: func() {
				if archiver, _ := current(); archiver != nil {
					archiver.Recheck()
				}
			},
		})
	}
	return all
}

func (s *Set) status() (all []Status) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	for _, r := range s.runners {
		st := archive.Status{Lag: storage.Duration(time.Since(r.created))}
		if r.archiver != nil {
			st = r.archiver.Status()
		} else if r.err != nil {
			st.LastError, st.Hint = r.err.Error(), "check key-file, and that the server's user can read it"
			st.Alerts = []archive.Alert{{Kind: archive.AlertRefused, Text: st.LastError, Hint: st.Hint}}
		}
		if st.LastError != "" && len(st.Alerts) == 0 {
			st.Alerts = []archive.Alert{{Kind: alertFailing, Text: st.LastError, Hint: st.Hint}}
		}
		target := cmdline.TargetOf(s.loggerOf(r))
		st.Hint, st.Alerts = target.Complete(st.Hint), slices.Clone(st.Alerts)
		for i, a := range st.Alerts {
			if a.Kind == archive.AlertWentBack && st.UndecidedRun != "" {
				a.Hint = s.returnHint(target, r, st.UndecidedRun) + "; " + a.Hint
			}
			st.Alerts[i].Hint = target.Complete(a.Hint)
		}
		status := Status{Name: r.cfg.Name, Status: st}
		if r.cfg.Store != nil {
			status.URL = r.cfg.Store.Name()
		}
		all = append(all, status)
	}
	return all
}

// returnHint returns the advice to restore a run of the archive of r.
func (s *Set) returnHint(target cmdline.Target, r *backupRunner, run string) string {
	const caution = "first rule out a clone of this server; then, "
	if target.Config == "" {
		return caution + "to get them back, restore run " + run
	}
	args, where := []string{"restore", "-config", target.Config}, ""
	if s.source.Term != 0 {
		args, where = append(args, "-host", s.source.Host), "on host "+s.source.Host+", "
	}
	if !s.Related.Load() { // otherwise the preview of all mirrors shows which must be restored together
		args = append(args, "-mirror", strings.TrimSuffix(target.Section, "/"+r.cfg.Name), "-from", target.Section, "-run", run)
	}
	return caution + where + "to preview how to get them back, run: " + cmdline.Build(args...)
}

// Refresh returns the status, and updates the mirror's warnings to match it. A mirror has one
// warning of each kind, which names all the backups concerned.
func (s *Set) Refresh() []Status {
	s.refreshing.Lock()
	defer s.refreshing.Unlock()
	all, active := s.status(), make(map[string]raidstorage.Warning)
	for _, st := range all {
		for _, a := range st.Alerts {
			kind := "backup-" + a.Kind
			w := active[kind]
			if w.Message != "" {
				w.Message += "; "
			}
			active[kind] = raidstorage.Warning{
				Kind:    kind,
				Message: w.Message + present.BackupWarning(st.Name, a.Text),
				Hint:    cmp.Or(w.Hint, a.Hint),
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(active)) {
		s.mirror.SetWarning(active[kind])
	}
	for kind := range s.raised {
		if _, ok := active[kind]; !ok {
			s.mirror.ClearWarning(kind, "")
		}
	}
	s.raised = active
	return all
}

// Open opens the archives of the sections for reading.
func (s *Set) Open(ctx context.Context) (all []*archive.Archive, err error) {
	s.mu.Lock()
	runners := slices.Clone(s.runners)
	s.mu.Unlock()
	for _, r := range runners {
		opts, err := r.cfg.Options()
		if err != nil {
			return nil, err
		}
		a, err := archive.Open(ctx, r.cfg.Store, opts)
		if err != nil {
			return nil, err
		}
		all = append(all, a)
	}
	return all, nil
}

// Close stops the archivers after their final upload. It returns the failed uploads of a Go program's archivers,
// and only logs those of sections. The stopped archivers still limit packs.
func (s *Set) Close() error {
	s.stop()
	s.mu.Lock()
	s.closed = true // runners and retired are now constant
	s.mu.Unlock()
	for _, r := range s.runners {
		r.stop()
	}
	awaitRunners(slices.Concat(s.retired, s.runners))
	var errs []error
	for _, r := range s.runners {
		if r.cfg.Archiver != nil {
			<-r.done // the program has chosen the archiver's FlushTimeout, which bounds this wait
			errs = append(errs, r.flushErr)
		}
	}
	return errors.Join(errs...)
}
