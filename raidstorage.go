package raidstorage

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-multierror"
	"golang.org/x/sync/semaphore"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/mirror/allocate"
	"github.com/zeoraid/raidstorage/internal/mirror/archived"
	"github.com/zeoraid/raidstorage/internal/mirror/maintenance"
	"github.com/zeoraid/raidstorage/internal/mirror/notify"
	"github.com/zeoraid/raidstorage/internal/mirror/throttle"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is a [Storage] that keeps a full replica on each of several backends. Create one with [Open],
// read and write with [View] and [Transact], and stop it with [Mirror.Close]. Its other tasks are:
//
//   - Health: [Mirror.Status], [Mirror.Watch] and [Mirror.WaitFor].
//   - Maintenance: [Mirror.Pack], [Mirror.EstimatePack] and [Mirror.Verify].
//   - Failed backends: [Mirror.Disable], [Mirror.Recover] and [Mirror.Retry].
//   - Reconfiguration: [Mirror.Add], [Mirror.Remove] and [Mirror.Replace], or [Mirror.Change] for
//     several changes at once.
//   - Asynchronous and spare backends: [Mirror.Promote], [Mirror.Demote] and [Mirror.Stale].
//   - Earlier transactions: [Mirror.History], [Mirror.UndoLog] and [Mirror.Iterate].
//
// Applications do not need the methods whose first sentence says whom they serve. They exist for
// this module's server, monitor and backup, or for a mirror that has this one as a backend.
type Mirror struct {
	// Lock order, outermost first:
	//
	//  1. pipeline.gate, and then the commit slot (pipeline.slot)
	//  2. the mutexes of exclusion, throttle, damage and archived; packStatus.mu, healing.mu or blobWarningMu
	//  3. mu
	//  4. the mutexes of events and subscribers; scrubbing.mu, confirmations.mu, the verifier's and routines.mu
	//
	// The locks of levels 2 to 4 guard memory only. They are never held during a call to a backend,
	// the membership store, a logger or a subscriber.

	healthLink // for package zeoserver
	siblingsLink
	nativeLink //lint:ignore U1000 View, Transact and an outer mirror find it by its methods

	belowCodec bool               // a codec above the mirror may encode its records
	disks      *turns.Disks       // for its backends
	siblings   *siblings.Siblings // nil unless a server has other storages

	cfg      Config          // immutable after Open, with all defaults; see tunables for run-time settings
	ctx      context.Context // canceled when the mirror closes
	stop     context.CancelFunc
	rescues  rescue.Group // saves deleted files
	routines routines
	events   notify.Events[Event]
	// backends is in configured order. The slice is never modified. It is replaced with both the
	// commit slot and mu held, so either lock is enough to read it.
	backends []*backend
	tuning   atomic.Pointer[tunables] // replaced with the commit slot held

	// breaks stays 0, because an open mirror never loses an acknowledged commit; see loadhint.Head.
	breaks atomic.Uint64
	// changes wakes the feeds when the view has a new tid, or is closed.
	changes loadhint.Signal

	pipeline pipeline // orders commits; owns the commit slot
	ledger   ledger   // guarded by the commit slot
	inDoubt  inDoubt  // guarded by the commit slot
	started  bool     // guarded by the commit slot

	tids *allocate.TIDs
	oids *allocate.OIDs

	cache *recordcache.Cache // for the file backends; nil if it is off

	removals removals.List // recent restores and packs

	view           atomic.Pointer[view] // the current read view
	begun          atomic.Uint64        // number of transactions begun since Open
	committed      atomic.Int64         // number of transactions made visible since Open
	readCounter    atomic.Uint64        // for round-robin reads
	committedBytes atomic.Int64         // bytes committed while there were asynchronous backends
	stagingBytes   atomic.Int64         // bytes of blobs being staged on backends (blob.go)
	packing        atomic.Bool          // backends may remove garbage without the commit slot; set with the slot held

	exclusion *maintenance.Lock[*packStatus] // among packs, changes, recoveries and verifications
	throttle  *throttle.Throttle             // delays commits while a recovery catches up

	verifier      *verify.Verifier
	archived      *archived.Reader
	blobWarningMu sync.Mutex // orders the updates of WarningBlobsMissing
	hiddenBlobs   compare.HiddenBlobs
	damage        knownDamage
	healing       healing
	losingBlob    atomic.Bool // see noteUnreadBlob

	joined chan struct{} // signals that a backend has joined; capacity 1
	ended  chan struct{} // closed when Close has completed

	stopOwned func() error // stops the archivers of package backup; nil without them

	subscribers   notify.Subscribers[Invalidation]
	onPack        notify.Subscribers[packedSize]
	scrubbing     scrubProgress
	confirmations confirmations

	// mu guards the state of all backends (backend_state.go), the transactions in the pipeline and
	// the warnings. It is also held to replace the view or the membership record and to emit an
	// event, so that a snapshot, a Status and an event each describe a single instant.
	mu       sync.Mutex
	warnings []Warning // active, oldest first
}

// view is an immutable snapshot for reads: the visible tid and the backends that have applied it
// (rule R1).
type view struct {
	last     TID
	sessions []*session // in sync and alive, in configured order
	ranked   []*session // the same by trust, or nil if they are known to be equal; see read_trust.go
	closed   bool
}

var (
	_ Storage          = (*Mirror)(nil)
	_ Undoer           = (*Mirror)(nil)
	_ BlobLoader       = (*Mirror)(nil)
	_ Historian        = (*Mirror)(nil)
	_ RecordIterator   = (*Mirror)(nil)
	_ Notifier         = (*Mirror)(nil)
	_ Sizer            = (*Mirror)(nil)
	_ storage.Preparer = (*Mirror)(nil)
	_ storage.Wrapper  = (*Mirror)(nil)
)

// Open starts a mirror of the backends in cfg. ctx applies only to startup; call
// [Mirror.Close] to stop the mirror.
//
// At the first start, when there is no membership record, all backends must be reachable.
// Backends that are empty or behind are resynced from the most recent one, and backends with
// different databases are rejected. At later starts, the record determines which backends
// are up to date, and Open returns a [*StartError] if fewer than [Config.StartQuorum] of
// them are reachable. It first retries the missing ones for [Timeouts.Open], unless that is pointless, as
// for a file that is given twice.
//
// The error is an [*InvalidError], a [*StartError], a [*DivergedError], or an error from the
// [Register].
func Open(ctx context.Context, cfg Config) (*Mirror, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	m := newMirror(cfg, openargs.Of(ctx).Peers)
	m.belowCodec, m.disks = openargs.Of(ctx).BelowCodec, cmp.Or(openargs.Of(ctx).Disks, new(turns.Disks))
	if err := m.ledger.open(m); err != nil {
		return nil, err
	}
	m.initAllocation()
	start := opening.Args(&cfg)
	st := &startup{m: m, decided: start.Decided, origin: start.Origins[cfg.Name], waitLog: cmp.Or(cfg.Logger, slog.Default())}
	if err := st.run(ctx); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	m.startBackground(ctx, st.forced)
	return m, nil
}

// newMirror returns a mirror that has opened nothing yet. outer is nil unless it is a backend of another.
func newMirror(cfg Config, outer heal.Peers) *Mirror {
	m := &Mirror{
		cfg:    cfg.withDefaults(),
		joined: make(chan struct{}, 1),
		ended:  make(chan struct{}),
	}
	m.healthLink = health.LinkTo(healthMonitor{m})
	m.siblings = siblings.Configured(&m.cfg)
	siblings.Attach(&m.siblingsLink, m.siblings)
	txlink.Set(m, m.txHooks(true)) // until a backend is opened that does not copy
	native.Offer(m, native.Backend{Prompt: true})
	m.cache = recordcache.New(cfg.CacheBytes)
	m.ctx, m.stop = context.WithCancel(context.Background())
	m.view.Store(&view{})
	m.tuning.Store(cfg.tunables())
	m.throttle = m.newThrottle()
	m.exclusion = maintenance.New[*packStatus](m.now, m.ctx.Done(), m.wakeAll)
	m.pipeline.m, m.pipeline.slot, m.pipeline.gate = m, make(chan struct{}, 1), semaphore.NewWeighted(maxPrepared)
	m.inDoubt.m, m.inDoubt.tids = m, make(map[TID]bool)
	m.initEvents()
	m.damage.init(m)
	m.healing.outer, m.scrubbing.woken = outer, make(chan struct{}, 1)
	m.confirmations.added = make(chan struct{}, 1)
	m.verifier = newVerifier(m)
	m.archived = archived.New(archived.Config{
		List: m.archives, Timeout: m.verifier.ArchiveTimeout, TempFile: m.cfg.tempFile, Logger: m.cfg.Logger,
	})
	for _, b := range m.cfg.Backends {
		m.backends = append(m.backends, newBackend(m, b, errNotOpened))
	}
	return m
}

func (m *Mirror) newThrottle() *throttle.Throttle {
	c := m.cfg.CatchUp
	return throttle.New(throttle.Config{
		Off: c.Off, Ratio: c.Ratio, MaxDelay: c.MaxDelay, Committed: &m.committed, Closed: m.ctx.Done(),
		Changed: func(s throttle.Status) {
			m.emit(Event{Kind: EventCatchUp, Backend: s.Backend, CatchUp: new(CatchUpStatus(s))})
		},
	})
}

// startBackground resumes what a predecessor has left unfinished, and starts the goroutines of a mirror that serves.
func (m *Mirror) startBackground(ctx context.Context, forced bool) {
	m.healing.started.Store(true)
	m.damage.start(ctx, forced)
	m.settleHolds(ctx)
	m.resumeOverwritten(ctx)
	for _, b := range m.backends {
		b.updateUnverifiedWarning()
		m.run(b.supervised(m))
	}
	m.run(m.newScrubber().loop)
	m.run(m.confirmCopies)
	m.updateBlobWarning()
	m.logLostCapabilities()
	m.run(func() { m.verifier.RetryMissingBlobs(m.ctx) })
	m.run(func() { m.verifier.SampleBlobs(loadhint.Background(m.ctx)) })
	if m.ledger.forceApplied || m.needsPostForceCommit() {
		m.commitAfterForce()
	}
	// Look now: the goroutine could mistake a pack that the caller starts at once for an interrupted one.
	if m.cfg.AutoRecover == AutoRecoverOn && m.unfinished() != nil {
		m.run(m.finishPack)
	}
}

// initAllocation creates the sources of ids, once the membership store is known.
func (m *Mirror) initAllocation() {
	cfg := allocate.Config{
		Reserve: func(ctx context.Context, floor, step allocate.Marks) (allocate.Marks, error) {
			from, err := m.reserve(ctx, Marks(floor), Marks(step))
			return allocate.Marks(from), err
		},
		IsFenced: errtype.Is[*DeposedError],
		Headroom: maxPrepared * voteAttempts,
		Clock:    m.cfg.Clock,
		Logger:   m.cfg.Logger,
		Retry:    m.newBackoff(),
		Start:    m.run,
		Context:  m.ctx,
	}
	_, cfg.Exclusive = m.ledger.register.(*FileRegister)
	if term, ok := termOf(m.ledger.register); ok {
		cfg.Term = term.Term
	}
	m.tids, m.oids = allocate.NewTIDs(cfg), allocate.NewOIDs(cfg)
}

// Close stops the mirror. It waits, within the configured timeouts, for any transaction that
// is finishing, aborts the other transactions, and closes the backends. Further calls block
// until the first has completed. A mirror from package backup first completes its backups.
func (m *Mirror) Close() error {
	if m.stopOwned == nil {
		return m.close()
	}
	err := m.stopOwned()
	return errors.Join(err, m.close())
}

// CloseFirst implements health.Local.
func (h healthMonitor) CloseFirst(stop func() error) {
	var once sync.Once
	h.m.stopOwned = func() (err error) {
		once.Do(func() { err = stop() })
		return err
	}
}

func (m *Mirror) close() error {
	m.mu.Lock()
	old := m.view.Swap(&view{last: m.view.Load().last, closed: true})
	m.mu.Unlock()
	m.changes.Raise()
	if old.closed {
		<-m.ended
		return nil
	}
	defer close(m.ended)
	m.stop() // unblocks waiting calls
	m.pipeline.abortVoted()
	m.pipeline.slot <- struct{}{} // the current holder releases it within the timeouts
	m.pipeline.drain(context.Background())
	m.ledger.saveFinalCheckpoint()
	var wg sync.WaitGroup
	closeErrs := make([]error, len(m.backends))
	for i, b := range m.backends {
		if s := b.detach(true); s != nil {
			wg.Go(func() { closeErrs[i] = s.close(old.sessions...) })
		}
	}
	wg.Wait()
	var errs *multierror.Error
	for _, err := range closeErrs {
		if err != nil {
			errs = multi.Append(errs, err)
		}
	}
	// What still runs now belongs to a backend that hangs. A successor is waiting for the state directory.
	if !m.routines.wait(min(m.tunables().Timeouts.Open, limits.Silence)) {
		errs = multi.Append(errs, fmt.Errorf("a backend call is hanging: %w", context.DeadlineExceeded))
	}
	if err := m.rescues.Wait(); err != nil {
		errs = multi.Append(errs, err)
	}
	m.events.Close()
	if err := m.ledger.close(); err != nil {
		errs = multi.Append(errs, err)
	}
	return errs.ErrorOrNil()
}

// run starts f in a goroutine that Close waits for. After Close it does nothing and returns false.
// Every wait in f must be bounded by m.ctx or a timeout.
func (m *Mirror) run(f func()) bool { return m.routines.start(f) }

// advance makes the acknowledged transaction tid visible, on the same backends as before.
func (m *Mirror) advance(tid TID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := *m.view.Load()
	v.last = tid
	m.view.Store(&v)
	m.wakeFollowersLocked()
}

// rerank updates the order in the view after a change of the sums, the known damage or the state of the scrub.
func (m *Mirror) rerank() {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := *m.view.Load()
	if ranked := m.rank(v.sessions); !slices.Equal(ranked, v.ranked) {
		v.ranked = ranked
		m.view.Store(&v)
	}
}

// NewOIDs implements [Storage]. It never allocates an oid twice, regardless of which
// backends join or leave.
func (m *Mirror) NewOIDs(ctx context.Context, n int) ([]OID, error) {
	if n < 1 {
		return nil, &InvalidError{Op: "new oids", Reason: "count must be at least 1"}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	v := m.view.Load()
	if v.closed {
		return nil, ErrClosed
	}
	if len(v.sessions) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	return m.oids.Take(ctx, n)
}

// Name returns [Config.Name].
func (m *Mirror) Name() string { return m.cfg.Name }

// Supports implements [storage.Wrapper]. A mirror supports an optional interface if all its in-sync
// backends do. For [PackEstimator] and [storage.Python2Holder], one in-sync backend is enough.
//
// Storing a blob, undo and pack also fail with an [*UnsupportedError] while an enabled full backend is out
// of sync that lacked the feature when this mirror last opened it, because it might not be able to rejoin.
func (m *Mirror) Supports(capability reflect.Type) bool {
	switch capability {
	case reflect.TypeFor[Notifier](), reflect.TypeFor[storage.Wrapper](),
		reflect.TypeFor[storage.LoadStarter](), reflect.TypeFor[storage.Preparer](): // the last two can decline each call
		return true
	case reflect.TypeFor[storage.BlobTaker](): // other backends receive blobs with the vote
		capability = reflect.TypeFor[BlobLoader]()
	}
	// A server asks for Sizer at each commit, and Implements is slow.
	if capability != reflect.TypeFor[Sizer]() && !reflect.TypeOf(m).Implements(capability) {
		return false
	}
	if capability == reflect.TypeFor[storage.Python2Holder]() { // false if no backend is in sync
		return slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool { return s.replica.Supports(capability) })
	}
	// With no backend in sync, report support, so that the call fails as unavailable rather than as
	// unsupported.
	if sessions := m.view.Load().sessions; capability == reflect.TypeFor[PackEstimator]() {
		return len(sessions) == 0 || slices.ContainsFunc(sessions, canEstimate) // one is enough
	}
	return !slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool {
		return !s.replica.Supports(capability)
	})
}

// logLostCapabilities warns about each in-sync backend that lacks a feature of another one, because
// the mirror then lacks it too. It does not wait for the log, whose disk may hang.
func (m *Mirror) logLostCapabilities() {
	features := []reflect.Type{
		reflect.TypeFor[Undoer](), reflect.TypeFor[Historian](), reflect.TypeFor[BlobLoader](),
		reflect.TypeFor[Packer](), reflect.TypeFor[RecordIterator](), reflect.TypeFor[Sizer](),
	}
	sessions := m.view.Load().sessions
	for _, s := range sessions {
		var lost []string
		for _, feature := range features {
			has := func(s *session) bool { return s.replica.Supports(feature) }
			if !has(s) && slices.ContainsFunc(sessions, has) {
				lost = append(lost, feature.Name())
			}
		}
		if lost != nil {
			m.run(func() {
				m.cfg.Logger.Warn("backend takes capabilities away from the mirror", "backend", s.b.cfg.Name, "capabilities", lost)
			})
		}
	}
}

// supports returns an error if the mirror is closed, is unavailable or lacks capability C.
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

// supportsWrite is like supports for one of the capabilities that change the data. It also counts the
// backends that must catch up with the change later (rule V20).
func supportsWrite[C any](m *Mirror) error {
	if err := supports[C](m); err != nil {
		return err
	}
	return m.checkAbsentSupport(reflect.TypeFor[C]())
}

// checkAbsentSupport returns an error if a backend that is expected back lacks capability, also in a nested mirror.
func (m *Mirror) checkAbsentSupport(capability reflect.Type) error {
	if b := m.absentWithout(capability); b != nil {
		return fmt.Errorf("%w: its backend %s lacks that, and is expected to rejoin unless it is disabled",
			&UnsupportedError{Storage: m.cfg.Name, Capability: capability.Name()}, b.cfg.Name)
	}
	for _, s := range m.view.Load().sessions {
		if s.nested == nil {
			continue
		}
		if err := s.nested.checkAbsentSupport(capability); err != nil {
			return err
		}
	}
	return nil
}

// unsupportedWrites returns the capabilities for supportsWrite that s lacks.
func (s *session) unsupportedWrites() []reflect.Type {
	all := []reflect.Type{reflect.TypeFor[BlobLoader](), reflect.TypeFor[Undoer](), reflect.TypeFor[Packer]()}
	return slices.DeleteFunc(all, s.replica.Supports)
}

// LastTID returns the tid of the last acknowledged transaction. While a voted transaction
// awaits its Finish, the result is that transaction's [Vote.Last], so LastTID waits until
// all earlier transactions have completed.
func (m *Mirror) LastTID(ctx context.Context) (TID, error) {
	if head := loadhint.HeadOf(ctx); head != nil {
		head.Watch(&m.breaks)
		head.Listen(&m.changes)
		head.Announced = uint64(m.view.Load().last)
	}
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
	rand.Read(b[:]) // documented never to fail
	return fmt.Sprintf("%x", b)
}

// now returns the time of the mirror's clock.
func (m *Mirror) now() time.Time { return m.cfg.Clock() }

// newBackoff returns the configured backoff between attempts.
func (m *Mirror) newBackoff() backoff.Backoff {
	return backoff.Backoff{Min: m.cfg.RetryMin, Max: m.cfg.RetryMax}
}

// routines tracks goroutines. Unlike with a WaitGroup, start may be called during or after wait.
type routines struct {
	mu      sync.Mutex // guards the fields below
	running int
	idle    chan struct{} // created by wait; closed when the last goroutine has exited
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

// wait prevents new goroutines, and reports whether all running ones exited within the timeout.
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
	select {
	case <-idle:
		return true
	case <-time.After(timeout):
		return false
	}
}
