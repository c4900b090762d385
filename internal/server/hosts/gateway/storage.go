package gateway

import (
	"context"
	"errors"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
)

// servedStorage is one storage as the gateway's ZEO server sees it.
type servedStorage struct {
	health.Link
	admissions
	*storageConfig

	service *service
	ctx     context.Context // cancelled when the storage is retired, or the service closes
	cancel  context.CancelFunc
	front   gatewayproto.Front // set before the storage belongs to the current service
	view    atomic.Pointer[view]
	slots   slots

	// leaderReads counts the reads that another storage than the local backend has answered, and
	// horizonAfter is its value before the last update of State.Horizon.
	leaderReads, horizonAfter atomic.Uint64

	localLoads, forwardedLoads atomic.Int64 // while this host does not lead

	// mu guards the fields below and the replacement of the view. It is held while the server is
	// notified, which keeps the notifications in order, and is taken before service.mu.
	mu          sync.Mutex
	notify      func(storage.Invalidation) // nil without a subscriber
	unsubscribe func()                     // from the storage of this host's term, or nil
	leader      gatewayproto.Followed      // the last leader
	finishes    map[uint64]*finish         // by token
	votes       map[uint64]*forwardedTxn   // answered and not aborted, by token
}

// view is an immutable snapshot for reads.
type view struct {
	*source
	last  storage.TID // the last relayed tid; not maintained while this host leads
	local *replica    // holds every transaction through last (rules W2, W3), or nil
	state gatewayproto.State
}

// source is the leader's storage during one link, or during a term of this host. The zero value
// stands for no leader.
type source struct {
	storage storage.Storage
	starter storage.LoadStarter // nil if storage is none
	link    *link               // nil if this host leads
	fresh   func(context.Context, string) error
	retired atomic.Bool // the term of this host has ended
	term    uint64
	// afterFailover is set unless the previous leader is known to have left no votes behind.
	afterFailover bool
}

// replica is a local backend between two truncations or packs.
type replica struct {
	storage  storage.Storage
	disk     *disk
	valid    func() bool
	end      storage.TID // of the log, when the replica was confirmed
	appended func() storage.TID
}

// localValid reports whether what has been read from the local backend counts (rule W3). The leader
// confirms a backend by name only, and that name may have moved to another host.
func (v *view) localValid() bool {
	r := v.local
	return r.valid() && (r.appended == nil || max(r.end, r.appended()) >= v.last)
}

var _ interface {
	storage.Storage
	storage.Wrapper
	storage.Notifier
	gatewayproto.Gateway
} = (*servedStorage)(nil)

func newServedStorage(v *service, c *storageConfig) *servedStorage {
	s := &servedStorage{service: v, storageConfig: c, finishes: make(map[uint64]*finish), votes: make(map[uint64]*forwardedTxn)}
	s.ctx, s.cancel = context.WithCancel(v.ctx)
	s.slots.init()
	s.view.Store(&view{source: &source{}})
	return s
}

func (from *source) usable() bool {
	if from.link != nil {
		return from.link.ctx.Err() == nil
	}
	return from.direct()
}

// direct reports whether this host leads.
func (from *source) direct() bool {
	return from.link == nil && from.storage != nil && !from.retired.Load()
}

// updateLocked replaces the view.
func (s *servedStorage) updateLocked(change func(*view)) {
	next := *s.view.Load()
	change(&next)
	s.view.Store(&next)
}

// awaitLeader returns a view whose source is usable.
func (s *servedStorage) awaitLeader(ctx context.Context) (*view, error) {
	v := s.view.Load()
	if v.usable() {
		return v, nil
	}
	err := s.service.waitWithin(ctx, s.ctx, func() bool {
		v = s.view.Load()
		return v.usable()
	})
	return v, err
}

// sync returns once the server has been notified of everything that the leader had published when
// the call began (rule W4). With full, the state is as recent.
func (s *servedStorage) sync(ctx context.Context, full bool) error {
	for {
		v, err := s.awaitLeader(ctx)
		switch {
		case err != nil:
			return err
		case v.link == nil:
			err = v.fresh(ctx, s.name)
		case ctx.Err() != nil:
			return ctx.Err()
		default:
			_, err = v.link.sync(ctx, full)
		}
		if err == nil || ctx.Err() != nil || v.usable() {
			return err
		}
	}
}

// Fresh implements [gatewayproto.Gateway].
func (s *servedStorage) Fresh(ctx context.Context) error { return s.sync(ctx, false) }

// Attach implements [gatewayproto.Gateway].
func (s *servedStorage) Attach(front gatewayproto.Front) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.front = front
}

// Subscribe implements [storage.Notifier] for one subscriber, the server.
func (s *servedStorage) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	set := func(notify func(storage.Invalidation)) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.notify = notify
	}
	set(notify)
	return func() { set(nil) }
}

// Name implements [storage.Storage].
func (s *servedStorage) Name() string {
	v := s.view.Load()
	if v.link != nil {
		return v.link.name
	}
	return v.storage.Name()
}

// Supports implements [storage.Wrapper]. Without a leader it answers for the last one.
func (s *servedStorage) Supports(capability reflect.Type) bool {
	v := s.view.Load()
	switch capability {
	case reflect.TypeFor[storage.Notifier](), reflect.TypeFor[storage.LoadStarter](), reflect.TypeFor[storage.Preparer](),
		reflect.TypeFor[storage.Wrapper]():
		return true
	case reflect.TypeFor[storage.Python2Holder]():
		if !v.direct() {
			return v.state.KnowsPython
		}
	}
	return storage.Supports(v.storage, capability)
}

// Python2 implements [storage.Python2Holder].
func (s *servedStorage) Python2() bool {
	v := s.view.Load()
	if v.direct() {
		return storage.HoldsPython2(v.storage)
	}
	return v.state.Python2
}

// LastTID implements [storage.Storage]. On a standby it returns the last relayed tid.
func (s *servedStorage) LastTID(ctx context.Context) (storage.TID, error) {
	if v := s.view.Load(); v.direct() {
		if last, err := v.storage.LastTID(ctx); err == nil || v.direct() {
			return last, err
		}
	}
	return s.view.Load().last, ctx.Err()
}

// Begin implements [storage.Storage]. The server commits through it only after Admit has returned no
// link. Otherwise it only wants to know whether the storage is writable.
func (s *servedStorage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	v := s.view.Load()
	if v.direct() {
		return v.storage.Begin(ctx, meta)
	}
	if v.link != nil && v.link.feed.ReadOnly() {
		return nil, &storage.ReadOnlyError{Storage: s.name}
	}
	return nil, errNotLeading
}

var errNotLeading = errors.New("this host is not the leader")

// TakeBlobs implements [storage.BlobTaker] for admitted transactions.
func (s *servedStorage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	v := s.view.Load()
	if !v.direct() {
		return nil, errNotLeading
	}
	taker, err := storage.Can[storage.BlobTaker](v.storage)
	if err != nil {
		return nil, err
	}
	return taker.TakeBlobs(ctx, blobs)
}

// CanPrepare implements [storage.Preparer] for admitted transactions.
func (s *servedStorage) CanPrepare() bool {
	v := s.view.Load()
	p, ok := v.storage.(storage.Preparer)
	return ok && v.direct() && p.CanPrepare()
}

// Close implements [storage.Storage]. The service releases everything.
func (s *servedStorage) Close() error { return nil }

// linkMonitor lets the server find the storage's monitor. Historical views rely on the pack horizon
// of a mirror, so no other storage must appear to have one.
func (s *servedStorage) linkMonitor() {
	if v := s.view.Load(); v.state.Mirror || past.MirrorOf(v.storage) != nil {
		s.Link = health.LinkTo(mirrorMonitor{monitor{s}})
	} else {
		s.Link = health.LinkTo(monitor{s})
	}
}

// monitor implements [health.Monitor]. Only the leader's own server raises warnings.
type monitor struct{ s *servedStorage }

// own returns the monitor of the leader's storage if this host leads, and otherwise nil.
func (m monitor) own() health.Monitor {
	if v := m.s.view.Load(); v.direct() {
		return health.Of(v.storage)
	}
	return nil
}

func (m monitor) Failed() bool {
	if own := m.own(); own != nil {
		return own.Failed()
	}
	return m.s.view.Load().state.Failed
}

func (m monitor) Warn(kind, message, hint string, since time.Time) {
	if own := m.own(); own != nil {
		own.Warn(kind, message, hint, since)
	}
}

func (m monitor) Clear(kind string) {
	if own := m.own(); own != nil {
		own.Clear(kind)
	}
}

func (m monitor) Readable(backend string) bool {
	own := m.own()
	return own != nil && own.Readable(backend)
}

// Tracked lets [points.Of] find the leader's own mirror.
func (m monitor) Tracked() *points.Mirror {
	if own, ok := m.own().(points.Tracked); ok {
		return own.Tracked()
	}
	return nil
}

// Removals returns none on a standby, because only the leader's own server checks references.
func (m monitor) Removals() []*removals.Removal {
	if own := m.own(); own != nil {
		return own.Removals()
	}
	return nil
}

// mirrorMonitor implements [past.Mirror].
type mirrorMonitor struct{ monitor }

// PackHorizon returns a horizon that is at least as recent as every completed read (rule E2). A pack
// suspends local reads until the horizon has been updated, so only other reads need a round trip.
func (m mirrorMonitor) PackHorizon() storage.TID {
	s := m.s
	if !s.view.Load().direct() && s.leaderReads.Load() != s.horizonAfter.Load() && s.sync(s.ctx, true) != nil {
		return storage.MaxTID
	}
	if own, ok := m.own().(past.Mirror); ok {
		return own.PackHorizon()
	}
	return s.view.Load().state.Horizon
}

func (m mirrorMonitor) SpansRewind(ctx context.Context, conflict *storage.ConflictError) (bool, error) {
	if own, ok := m.own().(past.Mirror); ok {
		return own.SpansRewind(ctx, conflict)
	}
	return true, nil // only the leader resolves conflicts
}

func (m mirrorMonitor) Rewind(ctx context.Context, opts past.RewindOptions) (past.Report, error) {
	if own, ok := m.own().(past.Mirror); ok {
		return own.Rewind(ctx, opts)
	}
	return past.Report{}, errNotLeading
}
