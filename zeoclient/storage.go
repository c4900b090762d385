package zeoclient

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Storage is a client for one storage on a ZEO server. It is safe for
// concurrent use.
//
// While the client is disconnected, a call waits for one connection attempt and
// then fails with a [*DisconnectedError]. If an attempt has just failed, the
// call fails immediately, so that a mirror can continue without this backend.
// The client keeps reconnecting in the background.
type Storage struct {
	nativeLink //lint:ignore U1000 it has queues for Transact, and no pack stamp: the server packs without notice

	opts       Options
	cache      *cache     // nil if disabled
	shared     *sharedDir // nil without SharedBlobDir
	temp       tempdir.Disks
	notifier   notifier
	oids       allocator
	recent     recentTIDs
	uploadSlot uploadSlot
	commit     chan struct{}                 // the commit slot: a connection has one transaction at a time
	pending    *pendingFinish                // the last finish that no vote has waited for; guarded by commit
	started    atomic.Pointer[pendingFinish] // the last finish from StartFinish
	phantom    atomic.Uint64                 // the last phantom tid of any connection; see checkLastTID
	observed   atomic.Uint64                 // the greatest tid in any reply, which may not be announced yet
	breaks     atomic.Uint64                 // counts the connections, each of which may lead to a restored database
	checked    atomic.Bool                   // the owner calls Check, and reopens the storage after a lost connection

	stop         context.CancelFunc
	closed       <-chan struct{}
	reconnectNow chan struct{} // skips the backoff; capacity 1
	wg           sync.WaitGroup
	calls        sync.WaitGroup // calls in progress; Add requires mu

	mu        sync.Mutex // guards the fields below
	conn      *conn      // nil while disconnected
	isClosed  bool
	attempt   chan struct{} // closed when the current or next connection attempt ends
	lastErr   error         // from the last attempt
	lastTried time.Time
	lost      error       // the first loss of a connection since Open
	known     bool        // seen is valid
	seen      storage.TID // the last tid announced on any connection
	lastInfo  serverInfo  // from the last connection
}

var (
	_ storage.Storage        = (*Storage)(nil)
	_ storage.Undoer         = (*Storage)(nil)
	_ storage.Historian      = (*Storage)(nil)
	_ storage.Packer         = (*Storage)(nil)
	_ storage.BlobLoader     = (*Storage)(nil)
	_ storage.BlobTaker      = (*Storage)(nil)
	_ storage.Notifier       = (*Storage)(nil)
	_ storage.Sizer          = (*Storage)(nil)
	_ storage.RecordIterator = (*Storage)(nil)
	_ storage.Referrer       = (*Storage)(nil)
	_ storage.Wrapper        = (*Storage)(nil)
)

// Open connects to the first server that responds. It does not retry.
//
// It returns a [*storage.InvalidError] for invalid options or an unknown
// storage, a [*storage.ReadOnlyError] if the storage is not writable, or
// one of this package's errors. With several addresses, the errors are joined.
func Open(ctx context.Context, opts Options) (*Storage, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(context.Background())
	s := &Storage{
		opts: opts.withDefaults(), commit: make(chan struct{}, 1), stop: stop, closed: running.Done(),
		reconnectNow: make(chan struct{}, 1), attempt: make(chan struct{}),
	}
	txlink.Set(s, txlink.Hooks{CheckBlobRecord: s.checkBlobRecord})
	native.Offer(s, native.Backend{Prompt: opts.SharedBlobDir == ""}) // opening a file there ignores the context
	s.opts.tap = gatewayproto.TapOf(ctx)
	s.notifier.init()
	s.oids.slot = make(chan struct{}, 1)
	if s.opts.CacheBytes > 0 {
		s.cache = newCache(s.opts.CacheBytes)
	}
	c, err := s.connectAny(ctx, false)
	if err == nil && opts.SharedBlobDir != "" { // the server has created it by now
		if s.shared, err = openShared(opts.SharedBlobDir); err != nil {
			c.close(err)
		}
	}
	if err != nil {
		stop()
		return nil, err
	}
	if s.opts.tap != nil {
		s.opts.tap.Connected(tapped{s, c})
	}
	s.publish(c)
	s.wg.Go(func() { s.supervise(running) })
	s.wg.Go(func() { s.deliverLoop(running) })
	if s.cache != nil && s.opts.tap == nil {
		s.wg.Go(func() { s.findUnlisted(running) })
	}
	return s, nil
}

// nativeLink is embedded under this name to keep the field unexported.
type nativeLink = native.Link

// Name returns [Options.Name], or by default the addresses and the storage's
// name.
func (s *Storage) Name() string { return s.opts.Name }

// LastTID queries the server for its last tid. It returns a [*BehindError] if
// the server has reported a later tid before.
func (s *Storage) LastTID(ctx context.Context) (storage.TID, error) {
	head := loadhint.HeadOf(ctx)
	leave, c, err := s.enter(ctx)
	if err != nil {
		return 0, s.explainBehind(head, err)
	}
	defer leave()
	if head != nil {
		head.Watch(&s.breaks)
		head.Frozen = c.info.historical
		head.Listen(&c.changes)
		head.Announced = c.seen.Load()
	}
	last, err := s.lastTID(ctx, c)
	return last, s.explainBehind(head, err)
}

// explainBehind adds a [*storage.RolledBackError] to err if the server is behind the caller's position.
func (s *Storage) explainBehind(head *loadhint.Head, err error) error {
	if behind, ok := errors.AsType[*BehindError](err); ok && head != nil && uint64(behind.Last) < head.Position {
		return fmt.Errorf("%w: %w", &storage.RolledBackError{Storage: s.Name(), TID: storage.TID(head.Position)}, err)
	}
	return err
}

func (s *Storage) lastTID(ctx context.Context, c *conn) (storage.TID, error) {
	before := storage.TID(c.seen.Load())
	last, err := request(ctx, c, zeowire.LastTransaction, s.decodeLastTID)
	if err != nil {
		return 0, c.mapError(zeowire.LastTransaction, err)
	}
	if last < before {
		return 0, &BehindError{Server: c.server, Last: last, Seen: before}
	}
	return c.correctLast(last), nil
}

// decodeLastTID processes the reply to lastTransaction.
func (s *Storage) decodeLastTID(v zeowire.Value) (storage.TID, error) {
	if v.IsNone() {
		return 0, nil
	}
	tid, ok := v.TID()
	if !ok {
		return 0, violation("expected a tid")
	}
	if uint64(tid) != s.phantom.Load() { // a server may retract a phantom tid
		s.observe(tid)
	}
	s.cache.observe(tid)
	return tid, nil
}

// observe records a tid from a reply. A server that later reports an older last tid is behind.
func (s *Storage) observe(tid storage.TID) {
	for {
		shown := s.observed.Load()
		if uint64(tid) <= shown || s.observed.CompareAndSwap(shown, uint64(tid)) {
			return
		}
	}
}

// Size queries the server for the number of objects and the size of its file in
// bytes.
func (s *Storage) Size(ctx context.Context) (objects, bytes int64, err error) {
	leave, c, err := s.enter(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer leave()
	info, err := c.getInfo(ctx)
	if err != nil {
		return 0, 0, c.mapError(zeowire.GetInfo, err)
	}
	return info.objects, info.bytes, nil
}

// Supports implements [storage.Wrapper]. It reports the capabilities that
// the server announced on the most recent connection. [storage.Truncater]
// is never supported.
func (s *Storage) Supports(capability reflect.Type) bool {
	info := s.capabilities()
	switch capability {
	case reflect.TypeFor[storage.Undoer]():
		return info.undo
	case reflect.TypeFor[storage.BlobLoader](), reflect.TypeFor[storage.BlobTaker]():
		return info.blobs
	case reflect.TypeFor[storage.RecordIterator]():
		return info.records
	case reflect.TypeFor[storage.Python2Holder]():
		return info.asPython2
	}
	return reflect.TypeFor[*Storage]().Implements(capability)
}

// ReadOnly reports whether the storage is currently read-only. With
// [Options.ReadOnlyFallback], the result can change over time.
func (s *Storage) ReadOnly() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.opts.ReadOnly || s.conn != nil && s.conn.readOnly
}

// Close waits for finishes that have been started, then closes the connection,
// which ends all calls and transactions, and waits for them to return. It is
// idempotent.
func (s *Storage) Close() error {
	s.mu.Lock()
	s.isClosed = true
	s.mu.Unlock()
	s.awaitStarted()
	s.mu.Lock()
	c := s.conn
	s.mu.Unlock()
	s.stop()
	if c != nil {
		c.close(storage.ErrClosed)
	}
	s.wg.Wait()
	s.calls.Wait()
	return nil
}

// enter begins a call that needs a connection. The caller must call leave at its end.
func (s *Storage) enter(ctx context.Context) (leave func(), c *conn, err error) {
	if err := s.begin(ctx); err != nil {
		return nil, nil, err
	}
	if c, err = s.connection(ctx); err != nil {
		s.calls.Done()
		return nil, nil, err
	}
	return s.calls.Done, c, nil
}

// begin begins a call that Close waits for. If it returns nil, the caller must call calls.Done.
func (s *Storage) begin(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosed {
		return storage.ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	s.calls.Add(1)
	return nil
}

// invalidated implements eventSink.
func (s *Storage) invalidated(c *conn, tid storage.TID, oids []storage.OID) {
	s.advanceSeen(tid)
	all := c.tap != nil || c.listsAll.Load()
	s.cache.invalidate(tid, oids, all)
	s.oids.stored(oids)
	s.recent.add(tid)
	s.notifier.push(notification{tid: tid, oids: oids, fromLog: len(oids) == 0 || !all})
}

// Packed clears the cache. Call it when the server's storage was packed other
// than through [Storage.Pack], because cached revisions may no longer exist, or
// when one of its records was repaired in place.
func (s *Storage) Packed() { s.cache.clear() }

// packed implements eventSink.
func (s *Storage) packed() { s.cache.clear() }

// advanceSeen records that a server has announced tid.
func (s *Storage) advanceSeen(tid storage.TID) {
	s.mu.Lock()
	s.seen = max(s.seen, tid)
	s.mu.Unlock()
}
