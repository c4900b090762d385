package remote

import (
	"context"
	"errors"
	"iter"
	"maps"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// session is one leader's access to a backend. It is a storage that is revoked when a later session
// starts or the leader closes it. The backend stays open.
//
// A revoked session has settled once none of its requests can take effect any more:
//
//   - Voted transactions are aborted, unless they have begun to finish. Finishes are awaited,
//     including those that the leader started and does not wait for.
//   - Other writes are cancelled and awaited. A pack that is switching files runs to its end.
//
// A transaction that has not voted has had no effect, and can no longer vote. Reads are not
// awaited, and cost only a check of the session's context.
type session struct {
	adopter
	storage   storage.Storage
	term      uint64
	remote    bool            // loads may block on the network
	python2   bool            // sets Meta.Python2, which ZEO does not carry; fixed before first use
	ctx       context.Context // cancelled by revoke; callers get its cause
	stop      context.CancelCauseFunc
	owner     *sync.WaitGroup
	rewrites  *rewrites       // of the backend; fixed before first use
	placement placement.State // likewise
	peers     *leaderPeers    // likewise
	unchecked bool            // a local leader provides no peers; see [message.mode]
	failed    atomic.Bool     // the backend must be reopened
	draining  atomic.Bool     // the host is shutting down: new votes are refused
	redialing atomic.Bool     // the leader will redial, which does not indicate a fault
	settled   chan struct{}   // closed when nothing can take effect any more and all is durable
	reads     atomic.Int32    // reads in progress, except for loads from a local backend

	deferred atomic.Bool // a transaction has used Meta.Deferred, and may not be durable

	streamed atomic.Pointer[func(storage.Invalidation)] // see subscribeStreamed

	pipelined  bool          // see session_pipeline.go; fixed before first use
	lastFinish atomic.Uint64 // the tid of the last transaction that began to finish; 0 if unknown

	mu        sync.Mutex             // guards the fields below
	modified  bool                   // a vote or another write was attempted
	txns      map[*txn]struct{}      // transactions that may hold the commit lock or be finishing
	resources map[*resource]struct{} // released after the session has settled
	writes    sync.WaitGroup         // txns and other writes in progress; not added to once revoked

	stopping     bool           // the host is shutting down: new reservations are refused
	reservations sync.WaitGroup // not added to once stopping is set
}

// resource is something that a session must release, such as a staged pack or a subscription.
type resource struct{ release func(context.Context) error }

// newSession returns a session on a backend. owner waits for it to settle once it is revoked.
func newSession(owner *sync.WaitGroup, backend storage.Storage, term uint64) *session {
	s := &session{
		storage: backend, term: term, owner: owner, settled: make(chan struct{}),
		remote: storage.Supports(backend, reflect.TypeFor[storage.Remote]()),
		txns:   make(map[*txn]struct{}), resources: make(map[*resource]struct{}),
	}
	s.adopter = s.adopt
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	return s
}

// asStorage returns the session as a storage that is a LoadStarter only if the backend is one,
// because mirrors and servers detect that by type assertion.
func (s *session) asStorage() storage.Storage {
	if starter, ok := s.storage.(storage.LoadStarter); ok {
		return &loadStarterSession{s, starter}
	}
	return s
}

// revoke refuses all further requests with reason, and cancels those in progress. It does not wait.
// Only the first call has an effect.
func (s *session) revoke(reason error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() == nil {
		s.stop(reason)
		s.owner.Go(s.settle)
	}
}

// settle waits until no request of the revoked session can take effect, and then releases its
// resources.
func (s *session) settle() {
	s.mu.Lock() // every vote that saw the session valid has registered by now
	txns := slices.Collect(maps.Keys(s.txns))
	s.mu.Unlock()
	for _, t := range txns {
		t.settle()
	}
	s.writes.Wait()
	s.flush()
	close(s.settled)
	s.mu.Lock()
	left := s.resources
	s.resources = nil
	s.mu.Unlock()
	for r := range left {
		_ = r.release(context.Background()) // staged work has no effect either way
	}
}

// flush makes deferred transactions durable, because the next leader relies on the log that it
// finds.
func (s *session) flush() {
	if !s.deferred.Load() {
		return
	}
	f, err := storage.Can[storage.Flusher](s.storage)
	if err == nil {
		err = f.Flush(context.Background())
	}
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		s.failed.Store(true)
	}
}

// isClosed reports whether done is closed.
func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// await waits until the session has settled.
func (s *session) await(ctx context.Context) error {
	select {
	case <-s.settled:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unused reports whether the session has attempted no write and has no read pending. A leader that
// abandons such a session has most likely timed out while the backend was opening.
func (s *session) unused() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.modified && s.reads.Load() == 0
}

// Close implements storage.Storage. It revokes the session and leaves the backend open.
func (s *session) Close() error {
	s.revoke(storage.ErrClosed)
	<-s.settled
	return nil
}

// revoked returns why the session was revoked, or nil if it is valid.
func (s *session) revoked() error {
	if s.ctx.Err() == nil {
		return nil
	}
	return context.Cause(s.ctx)
}

// checkError returns the error that the leader gets for err from the backend: a call that revoke
// has cancelled returns the reason. If err is a failure, checkError marks the backend for
// reopening.
func (s *session) checkError(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, context.Canceled) && ctx.Err() == nil {
		if reason := s.revoked(); reason != nil {
			return reason
		}
	}
	class := storage.Classify(err)
	_, damaged := errors.AsType[*storage.CorruptError](err) // reopening does not repair a record
	if ctx.Err() == nil && !damaged && (class == storage.ClassFailure || class == storage.ClassUnknown) {
		s.failed.Store(true)
	}
	return err
}

// track makes the session call release after it has settled. The returned function releases early;
// release runs only once. If the session is revoked already, track releases at once and returns the
// reason.
func (s *session) track(release func(context.Context) error) (func(context.Context) error, error) {
	r := &resource{release}
	s.mu.Lock()
	err := s.revoked()
	if err == nil {
		s.resources[r] = struct{}{}
	}
	s.mu.Unlock()
	if err != nil {
		_ = release(context.Background())
		return nil, err
	}
	return func(ctx context.Context) error {
		s.mu.Lock()
		_, mine := s.resources[r]
		delete(s.resources, r)
		s.mu.Unlock()
		if !mine {
			return nil
		}
		return release(ctx)
	}, nil
}

// trackFunc is track for a release that cannot fail.
func (s *session) trackFunc(release func()) (func(), error) {
	early, err := s.track(func(context.Context) error {
		release()
		return nil
	})
	if err != nil {
		return nil, err
	}
	return func() { _ = early(context.Background()) }, nil
}

// callContext is the context of a call, which is also cancelled when the session is revoked. It
// merges the two contexts only when Done is called, which a file backend does only under
// contention.
type callContext struct {
	context.Context // the caller's
	session         *session
	write           bool // settle waits for the call

	mu     sync.Mutex      // guards the fields below
	merged context.Context // nil until Done is called
	cancel func()
}

// beginRead begins a call that does not modify the backend.
func (s *session) beginRead(ctx context.Context) (*callContext, error) {
	if err := s.revoked(); err != nil {
		return nil, err
	}
	return &callContext{Context: ctx, session: s}, nil
}

// beginWrite begins a call that may modify the backend.
func (s *session) beginWrite(ctx context.Context) (*callContext, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.revoked(); err != nil {
		return nil, err
	}
	s.modified = true
	s.writes.Add(1)
	return &callContext{Context: ctx, session: s, write: true}, nil
}

// end must be called when the call has returned.
func (c *callContext) end() {
	c.mu.Lock()
	cancel := c.cancel
	c.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	if c.write {
		c.session.writes.Done()
	}
}

// Done implements context.Context.
func (c *callContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.merged == nil {
		merged, cancel := context.WithCancel(c.Context)
		stop := context.AfterFunc(c.session.ctx, cancel)
		c.merged, c.cancel = merged, func() {
			stop()
			cancel()
		}
	}
	return c.merged.Done()
}

// Err implements context.Context.
func (c *callContext) Err() error {
	c.mu.Lock()
	merged := c.merged
	c.mu.Unlock()
	switch {
	case merged != nil:
		return merged.Err()
	case c.session.ctx.Err() != nil:
		return context.Canceled
	}
	return c.Context.Err()
}

// Name implements storage.Storage.
func (s *session) Name() string { return s.storage.Name() }

// LoadBefore implements storage.Storage.
func (s *session) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if s.remote {
		return read(ctx, s, func(ctx context.Context) (storage.Revision, error) { return s.storage.LoadBefore(ctx, oid, before) })
	}
	if err := s.revoked(); err != nil {
		return storage.Revision{}, err
	}
	rev, err := s.storage.LoadBefore(ctx, oid, before)
	if err != nil {
		err = s.checkError(ctx, err)
	}
	return rev, err
}

// LastTID implements storage.Storage.
func (s *session) LastTID(ctx context.Context) (storage.TID, error) {
	return read(ctx, s, s.storage.LastTID)
}

// NewOIDs implements storage.Storage.
func (s *session) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return read(ctx, s, func(ctx context.Context) ([]storage.OID, error) { return s.storage.NewOIDs(ctx, n) })
}

// Iterate implements storage.Storage.
func (s *session) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if s.unchecked && heal.ModeOf(ctx) == heal.Repairing {
		ctx = heal.WithMode(ctx, heal.Unchecked)
	}
	return iterate(ctx, s, func(ctx context.Context) iter.Seq2[*storage.Transaction, error] {
		return s.storage.Iterate(ctx, from, through)
	})
}

// read makes a call that does not modify the backend.
func read[T any](ctx context.Context, s *session, call func(context.Context) (T, error)) (T, error) {
	var none T
	c, err := s.beginRead(ctx)
	if err != nil {
		return none, err
	}
	defer c.end()
	s.reads.Add(1)
	defer s.reads.Add(-1)
	result, err := call(c)
	return result, s.checkError(ctx, err)
}

// write makes a call that may modify the backend.
func write[T any](ctx context.Context, s *session, call func(context.Context) (T, error)) (T, error) {
	var none T
	c, err := s.beginWrite(ctx)
	if err != nil {
		return none, err
	}
	defer c.end()
	result, err := call(c)
	return result, s.checkError(ctx, err)
}

// iterate is read for an iteration.
func iterate[T any](ctx context.Context, s *session, start func(context.Context) iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		c, err := s.beginRead(ctx)
		if err != nil {
			var none T
			yield(none, err)
			return
		}
		defer c.end()
		s.reads.Add(1)
		defer s.reads.Add(-1)
		for item, err := range withProgress(ctx, start(c)) {
			if !yield(item, s.checkError(ctx, err)) {
				return
			}
		}
	}
}

// withProgress reports each item of an iteration as progress, so that a takeover that reads whole
// logs is not considered stalled.
func withProgress[T any](ctx context.Context, all iter.Seq2[T, error]) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		for item, err := range all {
			storage.StillOpening(ctx)
			if !yield(item, err) {
				return
			}
		}
	}
}
