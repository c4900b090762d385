package cluster

import (
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/storage"
)

// A host is a standby while another host leads. When there is no leader, it checks that it is
// eligible (rank.go), acquires the leader lock, and leads until its term ends (tenure.go). Then it
// is a standby again. Throughout, it sends a heartbeat and polls the other hosts every second.
//
// After any failure, a host releases the lock, lets the others try, and checks for a leader before
// it tries again.

const (
	heartbeatInterval = time.Second
	// requestTimeout bounds a request to the election service.
	requestTimeout = 5 * time.Second
	// recheckInterval is how often a host checks for a leader during its election delay.
	recheckInterval = 200 * time.Millisecond
	// waitTimeout bounds one call of Election.Wait, which may miss the release of the lock.
	waitTimeout = 10 * time.Second
	// The backoff after failed attempts to lead doubles from minRetry to maxRetry. It is reset once
	// the host has served clients for maxRetry.
	minRetry, maxRetry = time.Second, 30 * time.Second
)

// Config configures a host of a cluster. Fields without a default are required.
type Config struct {
	Election Election

	// Host returns the current description that this host announces to the others. It is called
	// every second and must not block. The Runner fills in Since and Epochs.
	Host func() Host

	// Lead acts as the leader for one term. It opens the mirrors with the membership stores of t,
	// calls [Tenure.Serving] when it accepts clients, serves them until ctx is done, and returns
	// after closing everything. Lead is not called again until it has returned.
	//
	// The host holds the leader lock while Lead runs, unless Lead makes no progress for Patience
	// before it calls Serving. In that case ctx is cancelled with a [*StalledError], and another
	// host may already be the leader.
	//
	// If context.Cause(ctx) is a [*storage.DeposedError], another host is already the leader and no
	// operation in progress can succeed: Lead must close the client connections immediately, and
	// then the mirrors. Otherwise the shutdown is planned, and voted transactions may finish.
	Lead func(ctx context.Context, t *Tenure) error

	// Follow, if not nil, is called when the agreed configuration changes, possibly to nil. Host must
	// return it, and its digest, from then on. Calls do not overlap, and must not block.
	Follow func(*Agreed)

	// Patience is the takeover timeout: how long Lead may go without progress before it calls
	// Serving. Calls of [storage.StillOpening] with ctx and reads from the backends' logs count as
	// progress. The default is one minute.
	Patience time.Duration

	// StartDelay is how long after its start the host stays out of elections, so that preferred
	// hosts that are started at the same time can announce themselves.
	StartDelay time.Duration

	// StateDir is a directory for the exclusive use of this host. It is created if it is missing,
	// and must persist across restarts: its contents let the host detect an election service that
	// was restored from an old backup.
	StateDir string

	// Force makes the host take over once when there is no leader, even if its configuration
	// differs from the last leader's, or the election service is older than the state this host has
	// seen.
	Force bool
	// ForceName identifies a use of Force. Each name takes effect only once, until the host is
	// started without Force, so an option left in a unit file is harmless. If it is empty, Force
	// takes effect at every start.
	ForceName string
	// Restoring, if not nil, is called before each attempt to lead, and must not block. If it returns true, that
	// attempt is eligible as with Force, and Lead must choose the data itself.
	Restoring func() bool

	// Logger receives the host's log. Nil disables logging.
	Logger *slog.Logger

	// Clock returns the time since an arbitrary fixed moment. It must keep running while the
	// machine is suspended. Nil means the system clock; other values are for tests.
	Clock func() time.Duration
}

// Runner runs one host of a cluster. It is safe for concurrent use.
type Runner struct {
	cfg     Config
	since   time.Time
	history *hostHistory
	wakeup  chan struct{} // cuts the backoff short: Force was called, a host has arrived, or another leads
	// yields counts how often the host has handed over for lack of backends since it last could
	// commit.
	yields      atomic.Int32
	stalled     atomic.Bool               // the last takeover made no progress
	hung        atomic.Bool               // Config.Lead has not returned from a term that has ended
	backingOff  atomic.Bool               // the host waits after a failed attempt to lead
	lastHeld    atomic.Pointer[time.Time] // when the latest poll that found a leader began
	restoring   atomic.Bool               // the last result of Config.Restoring, until clients are served
	unusedForce atomic.Bool               // Config.Force has been ignored or cancelled
	stepDowns   stepDowns
	following   sync.Mutex // held while Config.Follow runs

	mu         sync.Mutex // guards the fields below; never held across a callback or request
	status     Status
	tenure     *Tenure // nil unless this host holds the lock
	vacancyErr error   // why this host does not lead although there is no leader, or nil
	previous   Leader  // the last leader, while there is none
	force      forceRequest
	failures   int              // consecutive failed attempts to lead
	warning    diagnosis.Report // see Warner
}

// New returns a host that joins the cluster when [Runner.Run] is called. If cfg is invalid, New
// returns a [*storage.InvalidError] for each problem, joined.
func New(cfg Config) (*Runner, error) {
	var errs []error
	need := func(there bool, field string) {
		if !there {
			errs = append(errs, &storage.InvalidError{Op: "cluster config", Reason: field + " is missing"})
		}
	}
	need(cfg.Election != nil, "Election")
	need(cfg.Host != nil, "Host")
	need(cfg.Lead != nil, "Lead")
	need(cfg.StateDir != "", "StateDir")
	need(cfg.Host == nil || cfg.Host().Name != "", "the name of Host")
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Clock == nil {
		cfg.Clock = sinceBoot
	}
	if cfg.Patience == 0 {
		cfg.Patience = defaultTakeoverTimeout
	}
	now := time.Now()
	return &Runner{
		cfg:     cfg,
		since:   now,
		history: newHistory(),
		wakeup:  make(chan struct{}, 1),
		status:  Status{Role: NoLeader, Reason: "this host has not checked for a leader yet", Since: now},
		force:   forceRequest{active: cfg.Force, atStart: cfg.Force, since: now, starting: true},
	}, nil
}

// Run takes part in the cluster until ctx is done. It returns after it has released the leader lock
// and stopped all its goroutines. It must be called only once.
//
// Run returns an error only if [Config.StateDir] is unusable. Other failures are logged, reported
// by [Runner.Status], and retried.
func (r *Runner) Run(ctx context.Context) error {
	state, err := raidstorage.OpenFileRegister(r.cfg.StateDir) // its lock excludes a second process
	if err != nil {
		return err
	}
	defer state.Close()
	if err := r.history.load(context.WithoutCancel(ctx), state); err != nil {
		return err
	}
	r.restoreForce()
	if a := r.history.snapshot().Agreed; a != nil && r.cfg.Follow != nil {
		r.cfg.Follow(a)
	}
	// Heartbeats continue until the host has released the leader lock.
	background, stop := context.WithCancel(context.WithoutCancel(ctx))
	var group sync.WaitGroup
	defer group.Wait()
	defer stop()
	group.Go(func() { r.heartbeatLoop(background) })
	group.Go(func() { r.warningLoop(background) })
	group.Go(func() { r.history.saveLoop(background, state, r.cfg.Logger) })
	for ctx.Err() == nil {
		r.campaign(ctx)
	}
	return nil
}

// Wake ends the current or the next backoff.
func (r *Runner) Wake() {
	select {
	case r.wakeup <- struct{}{}:
	default:
	}
}

// backOff waits for d, until wake is called, or until a restore needs this host to lead.
func (r *Runner) backOff(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	for {
		select {
		case <-time.After(minRetry):
			if r.cfg.Restoring == nil || !r.cfg.Restoring() {
				continue
			}
		case <-r.wakeup:
		case <-ctx.Done():
		}
		return
	}
}

// Me returns the description that the host currently announces to the others.
func (r *Runner) Me() Host {
	h := r.cfg.Host()
	h.Since = r.since
	if h.Fault == "" && r.hung.Load() {
		h.Fault, h.LeadHung = hungFault, true
	}
	if h.Leftover == "" && r.unusedForce.Load() {
		h.Leftover = "the flag -force had no effect at this start; remove it, and restart the server"
	}
	if t := r.currentTenure(); t != nil {
		h.Epochs = t.epochs()
	}
	return h
}

// heartbeatLoop announces this host and polls the others until ctx is done.
func (r *Runner) heartbeatLoop(ctx context.Context) {
	for {
		if err := r.poll(ctx); err != nil && ctx.Err() == nil {
			r.recordServiceError("send heartbeat", err)
		}
		if backoff.Sleep(ctx, heartbeatInterval) != nil {
			return
		}
	}
}

func (r *Runner) poll(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	me := r.Me()
	if err := r.cfg.Election.Attend(ctx, me); err != nil {
		return err
	}
	asked := time.Now()
	leader, err := r.cfg.Election.Leader(ctx)
	if err != nil {
		return err
	}
	if leader.Name != "" {
		r.lastHeld.Store(&asked)
	}
	hosts, err := r.cfg.Election.Hosts(ctx)
	if err != nil {
		return err
	}
	var previous Leader
	if leader.Name == "" {
		if previous, err = r.cfg.Election.Last(ctx); err != nil {
			return err
		}
	}
	r.history.observeTerm(leader.Term)
	if leader.Name != "" {
		r.follow(leader.Term, leader.Agreed)
	}
	for _, h := range hosts {
		if h.Name == leader.Name && h.Name != me.Name { // only the leader reads the records
			r.history.observeEpochs(leader.Term, h.Epochs)
		}
	}
	r.recordPoll(leader, previous, hosts)
	r.expireForce(leader)
	return nil
}

// campaign waits for this host's turn, and makes one attempt to lead.
func (r *Runner) campaign(ctx context.Context) {
	if n := r.failureCount(); n > 0 {
		r.backingOff.Store(true)
		r.backOff(ctx, retryAfter(n))
		r.backingOff.Store(false)
	}
	var free time.Time // since when the lock has been free after term
	var term uint64
	for r.awaitVacancy(ctx) {
		seen := r.history.lastTerm() // read first, or a new term would look like a restore
		last, err := r.lastLeader(ctx)
		if err != nil {
			r.recordServiceError("read the last leader", err)
			backoff.Sleep(ctx, minRetry)
			return
		}
		r.history.observeTerm(last.Term)
		r.follow(last.Term, last.Agreed) // before the digests are compared
		if r.mustAwaitOutcome(ctx, last) {
			backoff.Sleep(ctx, recheckInterval)
			continue
		}
		r.cancelStaleForce(last)
		r.restoring.Store(r.cfg.Restoring != nil && r.cfg.Restoring())
		me := r.candidate(last, seen)
		me.stalled = r.stalled.Load()
		wait, err := me.electionDelay()
		if err != nil {
			r.recordIneligible(last, err)
			backoff.Sleep(ctx, minRetry)
			continue
		}
		// The lock can be held again in that term: last may have only just won, or renewed an expired lease.
		if held := r.lastHeld.Load(); free.IsZero() || last.Term != term || held != nil && held.After(free) {
			free, term = time.Now(), last.Term
		}
		if left := max(wait-time.Since(free), r.cfg.StartDelay-time.Since(r.since)); left > 0 {
			backoff.Sleep(ctx, min(left, recheckInterval)) // another host may lead meanwhile
			continue
		}
		r.takeOver(ctx, last)
		return
	}
}

// awaitVacancy waits until there is no leader. It returns false if ctx is done first.
func (r *Runner) awaitVacancy(ctx context.Context) bool {
	for ctx.Err() == nil {
		bounded, cancel := context.WithTimeout(ctx, waitTimeout)
		err := r.cfg.Election.Wait(bounded)
		late := bounded.Err() != nil
		cancel()
		switch {
		case err == nil:
			return ctx.Err() == nil
		case !late:
			r.recordServiceError("wait for the leader lock", err)
			backoff.Sleep(ctx, minRetry)
		}
	}
	return false
}

func (r *Runner) lastLeader(ctx context.Context) (Leader, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return r.cfg.Election.Last(ctx)
}

// takeOver acquires the leader lock and leads until the term ends.
func (r *Runner) takeOver(ctx context.Context, last Leader) {
	requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	term, err := r.acquire(requestCtx, last)
	cancel()
	if taken, ok := errors.AsType[*TakenError](err); ok {
		r.cfg.Logger.Debug("election won by another host", "leader", taken.Leader.Name)
		backoff.Sleep(ctx, recheckInterval) // Election.Wait may keep returning early
		return
	}
	if err != nil {
		if ctx.Err() == nil {
			r.recordAcquireError(err)
			backoff.Sleep(ctx, minRetry)
		}
		return
	}
	r.lead(ctx, term, last)
}

// acquire acquires the leader lock. A forced takeover with a restored election service starts and
// ends terms until it is past those that this host has seen, because hosts that have seen them
// reject all earlier ones.
func (r *Runner) acquire(ctx context.Context, last Leader) (Term, error) {
	for {
		seen := r.history.lastTerm()
		me := r.Me()
		me.Failure = last.Failure
		term, err := r.cfg.Election.Take(ctx, me, last.Term) // eligibility was decided for this term
		if err != nil {
			return nil, err
		}
		if term.Number() > seen {
			return term, nil
		}
		if !r.isForced() { // the service was restored after last was read
			return nil, errors.Join(&OlderError{Seen: seen, Have: last.Term}, term.Resign(ctx))
		}
		if err := term.Resign(ctx); err != nil {
			return nil, err
		}
		last.Term = term.Number()
	}
}

// retryAfter returns the backoff after n failed attempts, with jitter to keep hosts apart.
func retryAfter(n int) time.Duration {
	d := backoff.Delay(minRetry, maxRetry, n)
	return d - rand.N(d/4)
}
