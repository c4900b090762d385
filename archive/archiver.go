package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/storage"
)

// Defaults of [Config].
const (
	DefaultInterval     = 5 * time.Second
	DefaultRetention    = 30 * 24 * time.Hour
	DefaultFlushTimeout = 10 * time.Second
)

// cleanupGrace lets the writes that the flush timeout interrupts remove their incomplete files. It is
// short, because clients wait for it in a switchover.
const cleanupGrace = 500 * time.Millisecond

// Config configures an [Archiver]. A zero duration selects its default.
type Config struct {
	Options
	// Interval is the least time between two uploads of the log. The first commit after a quiet
	// period is uploaded at once.
	Interval time.Duration
	// Retention is how far back the archive must stay restorable.
	Retention time.Duration
	// NoExpire keeps the archiver from deleting anything, and so from merging segments. Call
	// [Archive.Expire] elsewhere.
	NoExpire bool
	// Replaceable lets a server that has lost everything replace the source with a [Claim], without
	// [Archive.Adopt].
	Replaceable bool
	// Mounts lists the mount points of the source's disks. With Replaceable, it is recorded for [Claim.Mounts].
	Mounts []string
	// FlushTimeout limits the final upload of [Archiver.Run].
	FlushTimeout time.Duration
	// Logger receives the log messages. If it is nil, nothing is logged.
	Logger *slog.Logger
}

// Source is a database to archive.
type Source struct {
	// Storage is only read. Its transaction checksums are verified if it is a [storage.Prover] or
	// a mirror, so pass a mirror itself, not a wrapper.
	Storage storage.Storage
	// ID identifies the database across restarts and failovers, as raidstorage.Membership.Mirror
	// does. A source without one must continue the archived log.
	ID string
	// Host is recorded for the operator.
	Host string
	// Term is the term of a cluster's leader, or 0. A leader cannot start a run after a later one.
	Term uint64
	// Forced means that an operator has chosen the log at this start, so that the archived transactions
	// that it lacks raise no new [AlertWentBack].
	Forced bool

	pipelined bool // see Archive.pipelined
}

func (s Source) validate() error {
	if s.Storage == nil {
		return &storage.InvalidError{Op: "archive", Reason: "Source.Storage is nil"}
	}
	return nil
}

// Archiver copies the log of a storage into an archive. It treats the log as its backlog, and
// never delays a commit. Calls of Run and Sync must not overlap; the other methods may be called at
// any time. To back up a mirror of your own program, pass the archiver to package backup, which runs it.
type Archiver struct {
	privateLink //lint:ignore U1000 package backups uses it through opening.Private

	store     Store
	cfg       Config
	log       *slog.Logger
	state     *state
	uploadNow chan struct{} // a pack is waiting
	recheck   chan struct{} // the source has been repaired
	contested chan struct{} // the archive has been adopted, or has a later run or a first marked blob
	claimPoll time.Duration // how often it looks for claims

	acceptances chan acceptance // unbuffered

	verdict  func(outdated error, run string) // nil unless a server wants one; see privateAPI.Judge
	answered func()

	documents sync.Map // see Archive.documents
	view      atomic.Pointer[repairView]

	busy    chan struct{} // one slot, held by Run and Sync; guards the fields below
	synced  *session      // the run that Sync continues
	expired time.Time     // the last expiry without a run
	renewed time.Time     // when it last found the archive outdated
	refused bool          // it has found the archive owned by another mirror
	isCopy  bool          // it has seen that owner object
	judged  string        // the run because of which it is refused, once it has given a verdict on that
}

// NewArchiver validates cfg and returns an archiver. It does not access the store, so that a server
// can start while the store is unreachable.
func NewArchiver(store Store, cfg Config) (*Archiver, error) {
	if min(cfg.Interval, cfg.Retention, cfg.FlushTimeout) < 0 {
		return nil, &storage.InvalidError{Op: "configure archiver", Reason: "a duration is negative"}
	}
	if _, err := checkOptions(store, cfg.Options); err != nil {
		return nil, err
	}
	cfg.Interval, cfg.Retention = cmp.Or(cfg.Interval, DefaultInterval), cmp.Or(cfg.Retention, DefaultRetention)
	cfg.FlushTimeout = cmp.Or(cfg.FlushTimeout, DefaultFlushTimeout)
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	if dir, ok := store.(*dirStore); ok && cfg.Logger != nil {
		dir.accessLog.Store(log)
	}
	return &Archiver{store: store, cfg: cfg, log: log, state: &state{log: log, interval: cfg.Interval},
		uploadNow: make(chan struct{}, 1), recheck: make(chan struct{}, 1), contested: make(chan struct{}, 1),
		busy: make(chan struct{}, 1), claimPoll: claimPoll(cfg.Interval), acceptances: make(chan acceptance),
		answered: func() {}}, nil
}

// signal fills the one slot of c, and does not block.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// PackLimit returns the last archived transaction, beyond which the source must not be packed, or
// an error while that is unknown. It does not block, and suits raidstorage.Config.PackLimit. It
// also makes [Archiver.Run] upload without waiting for the interval.
func (ar *Archiver) PackLimit() (storage.TID, error) {
	signal(ar.uploadNow)
	tid, err := ar.state.packLimit()
	if err != nil {
		return 0, fmt.Errorf("archive %s: %w", ar.store.Name(), err)
	}
	return tid, nil
}

// Recheck makes [Archiver.Run] look at once at the blobs that the source had lost or changed. Call it
// after repairing the source. It does not block.
func (ar *Archiver) Recheck() { signal(ar.recheck) }

// Sync archives what source has committed so far, with a base if the archive needs one to be
// restorable, and returns the first error. It neither verifies, merges nor expires. Consecutive
// calls for one source continue one run, and check its segments once an hour. After
// [Archive.Adopt], the first call can wait 30 seconds for the previous owner.
func (ar *Archiver) Sync(ctx context.Context, source Source) error {
	if err := source.validate(); err != nil {
		return err
	}
	select {
	case ar.busy <- struct{}{}:
		defer func() { <-ar.busy }()
	case <-ctx.Done():
		return ctx.Err()
	}
	source.pipelined = true
	ar.state.update(func(st *state) { st.source = source.Storage })
	if s := ar.synced; s != nil && s.source.ID == source.ID && s.source.Term == source.Term {
		s.source = source
	} else {
		ar.synced = nil
	}
	var err error
	ar.synced, err = ar.sync(ctx, source, ar.synced, false)
	ar.state.report(taskLog, err)
	return err
}

// sync brings the archive up to date, and returns the session that can be continued. If brief is
// set, it examines the archive only if no base is known.
func (ar *Archiver) sync(ctx context.Context, source Source, s *session, brief bool) (_ *session, err error) {
	for range 2 {
		if s == nil {
			if s, err = ar.connect(ctx, source); s == nil {
				return nil, err
			}
		}
		if brief {
			if err = s.flush(ctx); err == nil && !s.upkeep.hasBase {
				_, err = s.ensureBase(ctx, false)
			}
		} else if err = s.checkArchive(ctx); err == nil {
			err = s.flush(ctx)
		}
		if !errors.Is(err, errDiverged) {
			break
		}
		s, source.Forced = nil, false
	}
	return s, err
}

// checkArchive ensures that the run can be continued and has a base. It lists the log only hourly,
// because a followed source adds thousands of segments a day.
func (s *session) checkArchive(ctx context.Context) error {
	if time.Since(s.upkeep.checked) < time.Hour {
		runs, err := s.a.loadRuns(ctx)
		if err != nil {
			return err
		}
		return s.checkRuns(runs)
	}
	_, err := s.ensureBase(ctx, false)
	if err == nil {
		s.upkeep.checked = time.Now()
	}
	return err
}

// Run archives source until ctx is done. It retries after every error, and reports errors only
// through [Archiver.Status] and the log. It also merges segments, writes new bases, verifies the
// archive and expires old data. Only a source without a Storage makes it return at once.
//
// To keep its archive, Run looks for the claims of other servers every 10 seconds, or every two
// intervals if that is sooner. At every sixth of those times, and before each upload, it checks that
// its run has no later transactions, as it has if the machine resumes from a snapshot of its memory.
//
// When ctx is done, Run uploads the remaining transactions within [Config.FlushTimeout], and returns
// an error if it could not. Until half a second after that timeout, it waits for the writes to a [Dir]
// that it has interrupted. Close the source after Run has returned. Run may be called again.
func (ar *Archiver) Run(ctx context.Context, source Source) error {
	if err := source.validate(); err != nil {
		return err
	}
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	cleanup, endCleanup := context.WithCancel(context.WithoutCancel(ctx))
	defer endCleanup()
	done := make(chan error, 1)
	go func() { // abandoned only if a disk hangs
		select {
		case ar.busy <- struct{}{}:
		case <-work.Done():
			done <- errors.New("the previous run has not ended")
			return
		}
		err := ar.run(ctx, work, source)
		if dir, ok := ar.store.(*dirStore); ok {
			dir.awaitWrites(cleanup) // last, so that it takes no time from the final upload
		}
		<-ar.busy
		done <- err
	}()
	<-ctx.Done()
	const grace = 5 * time.Second
	defer time.AfterFunc(ar.cfg.FlushTimeout, cancel).Stop()
	defer time.AfterFunc(ar.cfg.FlushTimeout+cleanupGrace, endCleanup).Stop()
	var err error
	select {
	case err = <-done:
	case <-time.After(ar.cfg.FlushTimeout + grace):
		err = errors.New("the store or the source does not respond")
	}
	if err != nil && work.Err() != nil {
		err = fmt.Errorf("not complete after %v: %w", ar.cfg.FlushTimeout, err)
	}
	if err != nil {
		return fmt.Errorf("final upload to archive %s: %w", ar.store.Name(), err)
	}
	return nil
}

// run archives until stop is done. Uploads of the log use work, which lasts longer.
func (ar *Archiver) run(stop, work context.Context, source Source) error {
	ar.synced = nil
	ar.judged = "" // a mirror that is opened again needs the verdict again
	ar.state.update(func(st *state) { st.source = source.Storage })
	ar.state.reset(true)
	defer ar.state.reset(false)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watched := source // a copy, because the loop changes source
	watcher.Go(func() { ar.WatchClaims(stop, watched) })
	unanswered, endPrecheck := context.WithCancel(stop)
	defer endPrecheck()
	if ar.verdict != nil {
		watcher.Go(func() { ar.precheck(unanswered, watched) })
	}
	retry := ar.newBackoff()
	var s *session
	for stop.Err() == nil {
		var err error
		started := time.Now()
		s, err = ar.connect(work, source)
		ar.answered()
		endPrecheck()
		if errors.Is(err, errAwaitsOwner) { // work has ended, so a final upload would only hide the reason
			return err
		}
		if s == nil && err == nil {
			ar.state.empty()
			_ = backoff.Sleep(stop, ar.pollInterval())
			awaitCommit(stop, source.Storage, 0, ar.pollInterval(), func() error { return nil })
			continue
		}
		ar.state.behind(started) // an empty source had no lag
		ar.state.report(taskLog, err)
		if err == nil {
			source.Forced = false // the operator has not chosen what a later run lacks
			if err = s.follow(stop, work); err == nil {
				break
			}
			s = nil
			if errors.Is(err, errNewGeneration) {
				retry.Reset()
			} else {
				ar.state.report(taskLog, err)
			}
			ar.state.lost()
		}
		if time.Since(started) > 2*retry.Max {
			retry.Reset()
		}
		_ = retry.Wait(stop)
	}
	_, err := ar.sync(work, source, s, true)
	return err
}

func (ar *Archiver) newBackoff() *backoff.Backoff {
	return &backoff.Backoff{Min: min(ar.cfg.Interval, time.Second), Max: min(6*ar.cfg.Interval, 30*time.Second)}
}

// pollInterval is how often the source is asked for its last tid. A storage does not notify
// subscribers of its own commits.
func (ar *Archiver) pollInterval() time.Duration {
	return min(max(ar.cfg.Interval/20, 10*time.Millisecond), time.Second)
}

// awaitCommit returns when the last tid of s is not seen, s or check fails, or ctx is done.
func awaitCommit(ctx context.Context, s storage.Storage, seen storage.TID, poll time.Duration, check func() error) {
	for check() == nil {
		if last, err := s.LastTID(ctx); err != nil || last != seen || backoff.Sleep(ctx, poll) != nil {
			return
		}
	}
}

// follow writes the log, and maintains the archive concurrently. It returns nil when stop is done,
// or the reason why the run cannot be continued.
func (s *session) follow(stop, work context.Context) error {
	ctx, end := context.WithCancelCause(stop)
	var maintenance sync.WaitGroup
	defer maintenance.Wait()
	defer end(nil)
	maintenance.Go(func() { end(s.maintainUntil(ctx)) })
	maintenance.Go(func() { end(s.watchEnd(ctx)) })
	retry := s.newBackoff()
	for ctx.Err() == nil {
		started, seen := time.Now(), s.seen
		err := s.flush(work)
		if errors.Is(err, errDiverged) {
			return err
		}
		s.state.report(taskLog, err)
		if err != nil {
			_ = retry.Wait(ctx)
			continue
		}
		retry.Reset()
		if s.seen != seen {
			s.pause(ctx, started)
		}
		awaitCommit(ctx, s.source.Storage, s.seen, s.pollInterval(), s.checkGeneration)
	}
	if stop.Err() != nil {
		return nil
	}
	return context.Cause(ctx)
}

// pause waits for the rest of the interval after an upload, and keeps the lag current meanwhile.
func (s *session) pause(ctx context.Context, started time.Time) {
	since := started
	for rest := time.Until(started.Add(s.cfg.Interval)); rest > 0; rest = time.Until(started.Add(s.cfg.Interval)) {
		if last, err := s.source.Storage.LastTID(ctx); err == nil && last != s.seen {
			s.state.behind(since)
		}
		since = time.Now()
		select {
		case <-ctx.Done():
			return
		case <-s.uploadNow:
			return
		case <-time.After(min(rest, s.pollInterval())):
		}
	}
}
