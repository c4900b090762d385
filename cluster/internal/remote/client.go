package remote

import (
	"context"
	"io"
	"iter"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// client is a backend on another host. It combines a ZEO client with RPCs for the operations that
// ZEO lacks. The ZEO client is replaced after a truncation, because it remembers the last tid that
// it has seen.
type client struct {
	opts    DialOptions
	zeo     atomic.Pointer[zeoclient.Storage]
	offer   atomic.Pointer[offer]
	idle    chan *rpcConn // a connection kept for the next query
	reserve reserveStatus
	// python2 is the Python version announced to the host. nonEmpty is set once the backend is
	// known to hold a transaction, which fixes that version.
	python2, nonEmpty atomic.Bool
	ctx               context.Context // cancelled by Close
	stop              context.CancelFunc

	mu          sync.Mutex // guards the fields below
	closed      bool
	calls       sync.WaitGroup // RPCs in progress; added to with mu held
	subscribers map[*subscriber]struct{}
}

// subscriber is a subscription. cancel ends it on the current ZEO client.
type subscriber struct {
	notify func(raidstorage.Invalidation)
	cancel func()
}

var (
	_ raidstorage.Wrapper        = (*client)(nil)
	_ raidstorage.Undoer         = (*client)(nil)
	_ raidstorage.Historian      = (*client)(nil)
	_ raidstorage.BlobLoader     = (*client)(nil)
	_ raidstorage.BlobTaker      = (*client)(nil)
	_ raidstorage.RecordIterator = (*client)(nil)
	_ raidstorage.Referrer       = (*client)(nil)
	_ raidstorage.Notifier       = (*client)(nil)
	_ raidstorage.Sizer          = (*client)(nil)
	_ raidstorage.Remote         = (*client)(nil)
	_ raidstorage.LoadStarter    = (*client)(nil)
	_ raidstorage.Truncater      = (*client)(nil)
)

func newClient(o DialOptions) *client {
	b := &client{opts: o, idle: make(chan *rpcConn, 1), subscribers: make(map[*subscriber]struct{})}
	b.ctx, b.stop = context.WithCancel(context.Background())
	return b
}

// beginCall registers an RPC, so that Close waits for it. The caller must call calls.Done.
func (b *client) beginCall(ctx context.Context) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return raidstorage.ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	b.calls.Add(1)
	return nil
}

// withCall runs call with a context that Close cancels as well. Close waits for it to return.
func withCall[T any](ctx context.Context, b *client, call func(context.Context) (T, error)) (answer T, err error) {
	if err := b.beginCall(ctx); err != nil {
		return answer, err
	}
	defer b.calls.Done()
	inside, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.ctx, cancel)()
	answer, err = call(inside)
	if err != nil && ctx.Err() == nil && b.ctx.Err() != nil {
		err = raidstorage.ErrClosed
	}
	return answer, err
}

// redial replaces the ZEO client, and with it the session. It moves the subscriptions over.
func (b *client) redial(ctx context.Context) error {
	if err := b.zeo.Load().Close(); err != nil {
		return err
	}
	zeo, err := b.open(ctx, true)
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.zeo.Store(zeo)
	for s := range b.subscribers {
		s.cancel = zeo.Subscribe(s.notify)
	}
	return nil
}

// Close implements raidstorage.Storage.
func (b *client) Close() error {
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	b.stop()
	b.calls.Wait()
	select {
	case t := <-b.idle:
		t.abort()
	default:
	}
	return b.zeo.Load().Close()
}

// Supports implements raidstorage.Wrapper.
func (b *client) Supports(capability reflect.Type) bool {
	if capability == reflect.TypeFor[raidstorage.Prover]() {
		// Hosts do not announce Prover, but serve it on the connections of a Mender.
		capability = reflect.TypeFor[raidstorage.Mender]()
	}
	if slices.Contains(besideZEO(), capability) {
		return b.offer.Load().has(capability.Name())
	}
	return b.zeo.Load().Supports(capability)
}

// Subscribe implements raidstorage.Notifier.
func (b *client) Subscribe(notify func(raidstorage.Invalidation)) (cancel func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := &subscriber{notify, b.zeo.Load().Subscribe(notify)}
	b.subscribers[s] = struct{}{}
	return func() {
		b.mu.Lock()
		delete(b.subscribers, s)
		end := s.cancel
		b.mu.Unlock()
		end()
	}
}

// The following methods delegate to the current ZEO client.

// Name implements raidstorage.Storage.
func (b *client) Name() string { return b.zeo.Load().Name() }

// LoadBefore implements raidstorage.Storage.
func (b *client) LoadBefore(ctx context.Context, oid raidstorage.OID, before raidstorage.TID) (raidstorage.Revision, error) {
	return b.zeo.Load().LoadBefore(ctx, oid, before)
}

// StartLoad implements raidstorage.LoadStarter.
func (b *client) StartLoad(oid raidstorage.OID, before raidstorage.TID, to raidstorage.LoadAnswer) (raidstorage.LoadSender, bool) {
	return b.zeo.Load().StartLoad(oid, before, to)
}

// LastTID implements raidstorage.Storage.
func (b *client) LastTID(ctx context.Context) (raidstorage.TID, error) {
	return b.zeo.Load().LastTID(ctx)
}

// NewOIDs implements raidstorage.Storage.
func (b *client) NewOIDs(ctx context.Context, n int) ([]raidstorage.OID, error) {
	return b.zeo.Load().NewOIDs(ctx, n)
}

// Begin implements raidstorage.Storage.
func (b *client) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	if err := b.announcePython2(ctx, meta); err != nil {
		return nil, err
	}
	return b.zeo.Load().Begin(ctx, meta)
}

// Iterate implements raidstorage.Storage.
func (b *client) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return withProgress(ctx, b.markPython2(b.zeo.Load().Iterate(ctx, from, through)))
}

// UndoLog implements raidstorage.Undoer.
func (b *client) UndoLog(ctx context.Context, skip, limit int, match func(raidstorage.TxnInfo) bool) ([]raidstorage.TxnInfo, error) {
	return b.zeo.Load().UndoLog(ctx, skip, limit, match)
}

// History implements raidstorage.Historian.
func (b *client) History(ctx context.Context, oid raidstorage.OID, limit int) ([]raidstorage.TxnInfo, error) {
	return b.zeo.Load().History(ctx, oid, limit)
}

// OpenBlob implements raidstorage.BlobLoader.
func (b *client) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	return b.zeo.Load().OpenBlob(ctx, oid, serial)
}

// TakeBlobs implements raidstorage.BlobTaker.
func (b *client) TakeBlobs(ctx context.Context, blobs []raidstorage.NewBlob) ([]raidstorage.TakenBlob, error) {
	return b.zeo.Load().TakeBlobs(ctx, blobs)
}

// RefersTo implements raidstorage.Referrer.
func (b *client) RefersTo(data []byte) ([]raidstorage.OID, error) {
	return b.zeo.Load().RefersTo(data)
}

// CurrentRecords implements raidstorage.RecordIterator.
func (b *client) CurrentRecords(ctx context.Context, from raidstorage.OID) iter.Seq2[raidstorage.Record, error] {
	return withProgress(ctx, b.zeo.Load().CurrentRecords(ctx, from))
}

// Size implements raidstorage.Sizer.
func (b *client) Size(ctx context.Context) (objects, bytes int64, err error) {
	return b.zeo.Load().Size(ctx)
}

// Check implements raidstorage.Remote.
func (b *client) Check(ctx context.Context) error { return b.zeo.Load().Check(ctx) }

// Server implements raidstorage.Remote.
func (b *client) Server() string { return b.zeo.Load().Server() }

// Heard implements raidstorage.Remote.
func (b *client) Heard() time.Time { return b.zeo.Load().Heard() }

var _ raidstorage.Python2Holder = (*client)(nil)

const capPython2 = "python2"

// Python2 implements raidstorage.Python2Holder.
func (b *client) Python2() bool { return b.offer.Load().has(capPython2) || b.python2.Load() }

// announcePython2 reports the Python version of an empty backend's first transaction to the host.
// That transaction fixes the version of the database, and the ZEO protocol does not carry it. If a
// replica were marked wrongly, its host would serve it as the leader to clients that damage it.
//
// The version is part of the handshake, so this redials, once in the life of a replica.
func (b *client) announcePython2(ctx context.Context, meta raidstorage.Meta) error {
	if meta.TID == 0 || meta.Python2 == b.python2.Load() || b.nonEmpty.Load() { // only a probe has no tid
		return nil
	}
	last, err := b.zeo.Load().LastTID(ctx)
	if err != nil {
		return err
	}
	if last != 0 {
		b.nonEmpty.Store(true)
		return nil
	}
	b.python2.Store(meta.Python2)
	_, err = withCall(ctx, b, func(ctx context.Context) (nothing, error) { return nothing{}, b.redial(ctx) })
	return err
}

// markPython2 sets Python2 on the transactions of log if the backend holds a Python 2 database.
func (b *client) markPython2(log iter.Seq2[*raidstorage.Transaction, error]) iter.Seq2[*raidstorage.Transaction, error] {
	if !b.Python2() {
		return log
	}
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range log {
			if txn != nil {
				txn.Python2 = true
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}
