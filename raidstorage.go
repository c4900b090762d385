package raidstorage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/backoff"
	"github.com/zeoraid/raidstorage/internal/health"
	"github.com/zeoraid/raidstorage/internal/multi"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// Mirror is a [Storage] that keeps a full replica on each of several backends. Use [Open] to
// create one.
type Mirror struct {
	// Lock order, outermost first:
	//
	//  1. the commit slot (pipeline.slot)
	//  2. exclusion.mu, throttle.mu or blobWarningMu
	//  3. mu
	//  4. events.mu, subscribers.mu, scrubbing.mu and routines.mu
	//
	// The locks of levels 2 to 4 guard memory only. They are never held during a call to a backend,
	// the membership store, a logger or a subscriber.

	healthLink // for package zeoserver

	cfg      Config          // immutable after Open, with all defaults; see tuned for what Change changes
	ctx      context.Context // ends when the mirror closes
	stop     context.CancelFunc
	routines routines
	timers   sync.Pool // of *pausetimer.Timer, for rounds
	events   eventQueue
	// backends are in configured order. The slice is replaced, never changed, with the
	// commit slot and mu held, so that either is enough to read it.
	backends []*backend
	tuning   atomic.Pointer[tunables] // replaced with the commit slot held

	pipeline pipeline // of commits; has the commit slot
	ledger   ledger   // guarded by the commit slot
	inDoubt  inDoubt  // likewise
	started  bool     // likewise

	tids tidSource
	oids oidSource

	view           atomic.Pointer[view] // what readers go by
	committed      atomic.Int64         // transactions that became visible here
	readCounter    atomic.Uint64        // of round-robin reads
	committedBytes atomic.Int64         // bytes of those, while backends follow
	stagingBytes   atomic.Int64         // bytes of blobs on their way to backends, see blob.go
	packs          packCount            // changed with the commit slot held, or while none holds it that was foretold

	exclusion exclusion // of packs, changes, recoveries and verifications
	throttle  throttle  // makes commits wait for a recovery

	verifier      *verify.Verifier
	blobWarningMu sync.Mutex // orders the updates of WarningBlobsMissing

	joined chan struct{} // gets a value, if it has none, as a backend has joined
	ended  chan struct{} // closed when Close is through

	subscribers subscribers
	scrubbing   scrubProgress

	// mu guards the state of all backends (backend_state.go), the transactions in the pipeline and
	// the warnings. It is also held to replace the view or the membership record and to emit an
	// event, so that a snapshot, a Status and an event each describe a single instant.
	mu       sync.Mutex
	warnings []Warning // active, oldest first
}

// view is what a read goes by: the visible tid and the backends that have applied
// it. It is replaced as a whole, never changed (rule R1).
type view struct {
	last     TID
	sessions []*session // in sync and alive, in configured order
	closed   bool
}

var (
	_ Storage        = (*Mirror)(nil)
	_ Undoer         = (*Mirror)(nil)
	_ BlobLoader     = (*Mirror)(nil)
	_ Historian      = (*Mirror)(nil)
	_ RecordIterator = (*Mirror)(nil)
	_ Notifier       = (*Mirror)(nil)
	_ Sizer          = (*Mirror)(nil)
	_ Wrapper        = (*Mirror)(nil)
)

// Open starts a mirror of the backends in cfg. ctx applies only to startup; call
// [Mirror.Close] to stop the mirror.
//
// At the first start, when there is no membership record, all backends must be reachable.
// Backends that are empty or behind are resynced from the most recent one, and backends with
// different databases are rejected. At later starts, the record determines which backends
// are up to date, and Open returns a [*StartError] if fewer than [Config.StartQuorum] of
// them are reachable.
//
// The error is an [*InvalidError], a [*StartError], a [*DivergedError], or an error from the
// [Register].
func Open(ctx context.Context, cfg Config) (*Mirror, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	m := &Mirror{
		cfg:    cfg.withDefaults(),
		joined: make(chan struct{}, 1),
		ended:  make(chan struct{}),
	}
	m.healthLink = health.LinkTo(healthMonitor{m})
	m.ctx, m.stop = context.WithCancel(context.Background())
	m.view.Store(&view{})
	m.tuning.Store(m.cfg.tunables())
	m.throttle.init(m)
	m.tids.m, m.oids.m = m, m
	m.exclusion.m = m
	m.pipeline.m, m.pipeline.slot = m, make(chan struct{}, 1)
	m.inDoubt.m, m.inDoubt.tids = m, make(map[TID]bool)
	m.oids.slot = make(chan struct{}, 1)
	m.events.init(m)
	m.verifier = newVerifier(m)
	for _, b := range m.cfg.Backends {
		m.backends = append(m.backends, newBackend(m, b, notOpened))
	}
	if err := m.ledger.open(m); err != nil {
		return nil, err
	}
	if err := (&startup{m}).run(ctx); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	for _, b := range m.backends {
		m.run(b.supervised(m))
	}
	m.run(m.scrub)
	m.updateBlobWarning()
	m.run(func() { m.verifier.RetryMissingBlobs(m.ctx) })
	if m.ledger.forceApplied || m.needsPostForceCommit() {
		m.commitAfterForce()
	}
	if m.cfg.AutoRecover == AutoRecoverOn {
		m.run(m.finishPack)
	}
	return m, nil
}

// Close stops the mirror. It waits, within the configured timeouts, for any transaction that
// is finishing, aborts the other transactions, and closes the backends. Further calls block
// until the first has completed.
func (m *Mirror) Close() error {
	m.mu.Lock()
	old := m.view.Swap(&view{last: m.view.Load().last, closed: true})
	m.mu.Unlock()
	if old.closed {
		<-m.ended
		return nil
	}
	defer close(m.ended)
	m.stop() // waiting calls see it
	m.pipeline.abortVoted()
	m.pipeline.slot <- struct{}{} // what holds it now ends within the timeouts
	m.pipeline.drain(context.Background())
	m.ledger.saveFinalCheckpoint()
	var wg sync.WaitGroup
	closeErrs := make([]error, len(m.backends))
	for i, b := range m.backends {
		if s := b.detach(true); s != nil {
			wg.Go(func() { closeErrs[i] = s.close() })
		}
	}
	wg.Wait()
	var errs *multierror.Error
	for _, err := range closeErrs {
		if err != nil {
			errs = multi.Append(errs, err)
		}
	}
	if !m.routines.wait(m.tunables().Timeouts.Open) {
		errs = multi.Append(errs, fmt.Errorf("a backend call is hanging: %w", context.DeadlineExceeded))
	}
	m.events.watchers.close()
	if err := m.ledger.close(); err != nil {
		errs = multi.Append(errs, err)
	}
	return errs.ErrorOrNil()
}

// run starts a goroutine that Close waits for, and tells whether it did: not after
// Close. Everything it does is bounded by m.ctx or a timeout.
func (m *Mirror) run(f func()) bool { return m.routines.start(f) }

func (p *pipeline) unlock() { <-p.slot }

// advance makes the acknowledged transaction tid visible, on the same backends as before.
func (m *Mirror) advance(tid TID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	old := m.view.Load()
	m.view.Store(&view{last: tid, sessions: old.sessions, closed: old.closed})
	m.wakeFollowersLocked()
}

// publishRecord makes record, which the membership store has confirmed, the current one.
func (m *Mirror) publishRecord(record *Membership) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ledger.record.Store(record)
	m.emitLocked(Event{Kind: EventMembership, Time: record.Time, Reason: record.Reason, Epoch: record.Epoch,
		InSync: slices.Clone(record.InSync)})
}

// Name returns [Config.Name].
func (m *Mirror) Name() string { return m.cfg.Name }

// Supports implements [Wrapper]. A mirror supports an optional interface if all its in-sync
// backends do. For [PackEstimator] and [Python2Holder], one in-sync backend is enough.
func (m *Mirror) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[Notifier](), reflect.TypeFor[Wrapper](), reflect.TypeFor[LoadStarter](): // StartLoad says no for itself
		return true
	case reflect.TypeFor[BlobTaker](): // backends that are none get blobs with the vote
		capability = reflect.TypeFor[BlobLoader]()
	}
	// A server asks for Sizer at each commit, and Implements compares the names of all methods.
	if capability != reflect.TypeFor[Sizer]() && !reflect.TypeOf(m).Implements(capability) {
		return false
	}
	if capability == reflect.TypeFor[Python2Holder]() { // none in sync cannot tell
		return slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool { return Supports(s.storage, capability) })
	}
	// Without any backend the methods say so themselves: "unavailable" is another
	// answer than "never".
	if sessions := m.view.Load().sessions; capability == reflect.TypeFor[PackEstimator]() {
		return len(sessions) == 0 || slices.ContainsFunc(sessions, canEstimate) // one is enough
	}
	return !slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool {
		return !Supports(s.storage, capability)
	})
}

// supports returns an *UnsupportedError if not all backends have capability C.
func supports[C any](m *Mirror) error {
	capability := reflect.TypeFor[C]()
	if v := m.view.Load(); v.closed {
		return ErrClosed
	} else if len(v.sessions) == 0 {
		return &UnavailableError{Need: 1}
	}
	if m.Supports(capability) {
		return nil
	}
	return &UnsupportedError{Storage: m.cfg.Name, Capability: capability.Name()}
}

// LastTID returns the tid of the last acknowledged transaction. While a voted transaction
// awaits its Finish, the result is that transaction's [Vote.Last], so LastTID waits until
// all earlier transactions have completed.
func (m *Mirror) LastTID(ctx context.Context) (TID, error) {
	if f := m.pipeline.beforeVoted(); f != nil {
		select {
		case <-f.done:
		case <-ctx.Done():
		}
	}
	v := m.view.Load()
	if v.closed {
		return 0, ErrClosed
	}
	return v.last, ctx.Err()
}

func newMirrorID() string {
	var b [16]byte
	rand.Read(b[:]) // never fails, by its documentation
	return fmt.Sprintf("%x", b)
}

// newBackoff returns the configured backoff between attempts.
func (m *Mirror) newBackoff() backoff.Backoff {
	return backoff.Backoff{Min: m.cfg.RetryMin, Max: m.cfg.RetryMax}
}

// routines counts goroutines. Unlike a WaitGroup it may be asked to start one while,
// or after, somebody waits for all.
type routines struct {
	mu      sync.Mutex // guards the fields below
	running int
	idle    chan struct{} // made by wait: closed when none runs, and none will
}

func (r *routines) start(f func()) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.idle != nil {
		return false
	}
	r.running++
	go func() {
		defer r.end()
		f()
	}()
	return true
}

func (r *routines) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.running--; r.running == 0 && r.idle != nil {
		close(r.idle)
	}
}

// wait tells whether all have ended within the timeout. None is started any more.
func (r *routines) wait(timeout time.Duration) bool {
	r.mu.Lock()
	if r.idle == nil {
		r.idle = make(chan struct{})
		if r.running == 0 {
			close(r.idle)
		}
	}
	idle := r.idle
	r.mu.Unlock()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-idle:
		return true
	case <-timer.C:
		return false
	}
}
