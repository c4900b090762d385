package remote

import (
	"context"
	"fmt"
	"io"
	"iter"
	"net"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// client is a backend on another host. It combines a ZEO client with RPCs for the operations that
// ZEO lacks. The ZEO client is replaced after a truncation, because it remembers the last tid that
// it has seen.
type client struct {
	adopter
	opts     DialOptions
	zeo      atomic.Pointer[zeoclient.Storage]
	offer    atomic.Pointer[offer]
	idle     chan *keptConn // see conn_pool.go
	reserved reservations
	// appending is a connection kept for the next opAppend.
	appending atomic.Pointer[appendConn]
	streams   chan struct{} // a semaphore
	covering  chan struct{} // a lock for Coverage
	// python2 is the Python version announced to the host. nonEmpty is set once the backend is
	// known to hold a transaction, which fixes that version.
	python2, announced, nonEmpty atomic.Bool
	ctx                          context.Context // cancelled by Close
	stop                         context.CancelFunc

	peers     heal.Peers  // of the backend, from the leader's mirror; may be nil
	providing atomic.Bool // keepSpare is running
	// reverse replaces dialing in a client with which a host calls its leader, and source is its message.Source.
	reverse func(context.Context) (net.Conn, error)
	source  string

	mu          sync.Mutex // guards the fields below
	closed      bool
	calls       sync.WaitGroup // RPCs in progress; added to with mu held
	subscribers map[*subscriber]struct{}
}

// subscriber is a subscription. cancel ends it on the current ZEO client.
type subscriber struct {
	notify func(storage.Invalidation)
	cancel func()
}

var (
	_ storage.Wrapper        = (*client)(nil)
	_ storage.Undoer         = (*client)(nil)
	_ storage.Historian      = (*client)(nil)
	_ storage.BlobLoader     = (*client)(nil)
	_ storage.BlobTaker      = (*client)(nil)
	_ storage.RecordIterator = (*client)(nil)
	_ storage.Referrer       = (*client)(nil)
	_ storage.Notifier       = (*client)(nil)
	_ storage.Sizer          = (*client)(nil)
	_ storage.Remote         = (*client)(nil)
	_ storage.LoadStarter    = (*client)(nil)
	_ storage.Truncater      = (*client)(nil)
	_ storage.Python2Holder  = (*client)(nil)
	_ storage.KeptFinder     = (*client)(nil)
	_ storage.StagedPacker   = (*client)(nil)
	_ storage.PackEstimator  = (*client)(nil)
	_ storage.Mender         = (*client)(nil)
	_ storage.Prover         = (*client)(nil)
	_ storage.RoomTeller     = (*client)(nil)
	_ storage.Reserver       = (*client)(nil)
)

func newClient(o DialOptions) *client {
	c := &client{
		opts:        o,
		idle:        make(chan *keptConn, maxIdleConns),
		streams:     make(chan struct{}, maxStreams),
		covering:    make(chan struct{}, 1),
		subscribers: make(map[*subscriber]struct{}),
	}
	c.adopter = c.adopt
	c.reserved.conn = make(chan *rpcConn, 1)
	c.reserved.conn <- nil
	c.ctx, c.stop = context.WithCancel(context.Background())
	return c
}

// beginCall registers an RPC, so that Close waits for it. The caller must call calls.Done.
func (c *client) beginCall(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return storage.ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	c.calls.Add(1)
	return nil
}

// withCall runs call with a context that Close cancels as well. Close waits for it to return.
func withCall[T any](ctx context.Context, c *client, call func(context.Context) (T, error)) (result T, err error) {
	if err := c.beginCall(ctx); err != nil {
		return result, err
	}
	defer c.calls.Done()
	callCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	result, err = call(callCtx)
	if err != nil && ctx.Err() == nil && c.ctx.Err() != nil {
		err = storage.ErrClosed
	}
	return result, err
}

// redial replaces the ZEO client, and with it the session. It moves the subscriptions over.
func (c *client) redial(ctx context.Context) error {
	_, err := withCall(ctx, c, func(ctx context.Context) (nothing, error) { return nothing{}, c.replaceZEO(ctx) })
	return err
}

func (c *client) replaceZEO(ctx context.Context) error {
	if err := c.zeo.Load().Close(); err != nil {
		return err
	}
	zeo, err := c.open(ctx, true)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.zeo.Store(zeo)
	for s := range c.subscribers {
		s.cancel = zeo.Subscribe(s.notify)
	}
	return nil
}

// endCalls cancels all RPCs and streams, and waits for them.
func (c *client) endCalls() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.stop()
	c.calls.Wait()
}

// Close implements storage.Storage.
func (c *client) Close() error {
	c.endCalls()
	c.reserved.close()
	c.keepAppendConn(nil)
	c.discardIdle()
	return c.zeo.Load().Close()
}

// Supports implements storage.Wrapper.
func (c *client) Supports(capability reflect.Type) bool {
	if capability == reflect.TypeFor[storage.BlobsBeside]() {
		return c.BlobPlace().ID != ""
	}
	if capability == reflect.TypeFor[storage.Prover]() {
		// Hosts do not announce Prover, but serve it on the connections of a Mender.
		capability = reflect.TypeFor[storage.Mender]()
	}
	for _, offered := range rpcCapabilities() {
		if offered.typ == capability {
			return c.offer.Load().has(offered.name)
		}
	}
	return c.zeo.Load().Supports(capability)
}

// Traits serves [native.Of]. The end of a context ends the wait for the host.
func (c *client) Traits() native.Traits { return native.Traits{Prompt: true, Host: c} }

// Subscribe implements storage.Notifier.
func (c *client) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	if c.offer.Load().has(capAppend) { // it has no other writers, and would report the leader's own streams
		return func() {}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	sub := &subscriber{notify, c.zeo.Load().Subscribe(notify)}
	c.subscribers[sub] = struct{}{}
	return func() {
		c.mu.Lock()
		delete(c.subscribers, sub)
		end := sub.cancel
		c.mu.Unlock()
		end()
	}
}

// The following methods delegate to the current ZEO client.

// Name implements storage.Storage.
func (c *client) Name() string { return c.zeo.Load().Name() }

// LoadBefore implements storage.Storage.
func (c *client) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if !c.needsStream(ctx) {
		if rev, err := c.zeo.Load().LoadBefore(ctx, oid, before); !c.mayBePostponed(err) {
			return rev, err
		}
	}
	return c.loadFromStream(ctx, oid, before)
}

// StartLoad implements storage.LoadStarter.
func (c *client) StartLoad(oid storage.OID, before storage.TID, to storage.LoadAnswer) (storage.LoadSender, bool) {
	return c.zeo.Load().StartLoad(oid, before, &startedLoad{to, c, oid, before})
}

// LastTID implements storage.Storage.
func (c *client) LastTID(ctx context.Context) (storage.TID, error) {
	return c.zeo.Load().LastTID(ctx)
}

// NewOIDs implements storage.Storage.
func (c *client) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	return c.zeo.Load().NewOIDs(ctx, n)
}

// Begin implements storage.Storage.
func (c *client) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := c.announcePython2(ctx, meta); err != nil {
		return nil, err
	}
	return c.zeo.Load().Begin(ctx, meta)
}

// Iterate implements storage.Storage. It prefers a stream to the ZEO client; see log.go.
func (c *client) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return withProgress(ctx, c.markPython2(c.iterate(ctx, logArgsOf(ctx, from, through))))
}

// UndoLog implements storage.Undoer.
func (c *client) UndoLog(ctx context.Context, skip, limit int, match func(storage.TxnInfo) bool) ([]storage.TxnInfo, error) {
	return c.zeo.Load().UndoLog(ctx, skip, limit, match)
}

// History implements storage.Historian.
func (c *client) History(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	return c.zeo.Load().History(ctx, oid, limit)
}

// OpenBlob implements storage.BlobLoader.
func (c *client) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	if needsSums := heal.IsCopying(ctx) && c.carriesDamage(); !needsSums && !c.needsStream(ctx) {
		if blob, err := c.zeo.Load().OpenBlob(ctx, oid, serial); !c.mayBePostponed(err) {
			return blob, err
		}
	}
	return c.blobFromStream(ctx, oid, serial)
}

// TakeBlobs implements storage.BlobTaker.
func (c *client) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	return c.zeo.Load().TakeBlobs(ctx, blobs)
}

// RefersTo implements storage.Referrer.
func (c *client) RefersTo(data []byte) ([]storage.OID, error) {
	return c.zeo.Load().RefersTo(data)
}

// CurrentRecords implements storage.RecordIterator.
func (c *client) CurrentRecords(ctx context.Context, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for rec, err := range withProgress(ctx, c.zeo.Load().CurrentRecords(ctx, from)) {
			if c.mayBePostponed(err) { // it may be one damaged record; other calls reveal a failed disk
				err = &heal.ConfinedError{Err: err}
			}
			if !yield(rec, err) {
				return
			}
		}
	}
}

// Size implements storage.Sizer.
func (c *client) Size(ctx context.Context) (objects, bytes int64, err error) {
	return c.zeo.Load().Size(ctx)
}

// Check implements storage.Remote.
func (c *client) Check(ctx context.Context) error { return c.zeo.Load().Check(ctx) }

// Server implements storage.Remote.
func (c *client) Server() string { return c.zeo.Load().Server() }

// Heard implements storage.Remote.
func (c *client) Heard() time.Time { return c.zeo.Load().Heard() }

// IsDisk reports whether the host holds the data itself. A mirror then treats silence as it does on a
// local disk.
func (c *client) IsDisk() bool { return c.offer.Load().has(capDisk) }

// AwaitDisk returns when the host has read from its disk. It returns [rescue.ErrBack] if the backend waits to be
// reopened. It requires IsDisk.
func (c *client) AwaitDisk(ctx context.Context) error {
	mayStayOpen, err := query[bool](ctx, c, opProbeDisk, recordArgs{}, nil)
	if err == nil && !mayStayOpen {
		return fmt.Errorf("the backend's host %w", rescue.ErrBack)
	}
	return err
}

// Python2 implements storage.Python2Holder.
func (c *client) Python2() bool {
	if c.announced.Load() { // the offer has the marker of the empty file
		return c.python2.Load()
	}
	return c.offer.Load().has(capPython2)
}

// announcePython2 reports the Python version of an empty backend's first transaction to the host.
// That transaction fixes the version of the database, and the ZEO protocol does not carry it. If a
// replica were marked wrongly, its host would serve it as the leader to clients that damage it.
//
// The version is part of the handshake, so this redials, once in the life of a replica.
func (c *client) announcePython2(ctx context.Context, meta storage.Meta) error {
	agreed := meta.Python2 == c.python2.Load() && meta.Python2 == c.Python2()
	if meta.TID == 0 || agreed || c.nonEmpty.Load() { // only a probe has no tid
		return nil
	}
	last, err := c.zeo.Load().LastTID(ctx)
	if err != nil {
		return err
	}
	if last != 0 {
		c.nonEmpty.Store(true)
		return nil
	}
	c.python2.Store(meta.Python2)
	c.announced.Store(true)
	return c.redial(ctx)
}

// markPython2 sets Python2 on the transactions of log if the backend holds a Python 2 database.
func (c *client) markPython2(log iter.Seq2[*storage.Transaction, error]) iter.Seq2[*storage.Transaction, error] {
	if !c.Python2() {
		return log
	}
	return func(yield func(*storage.Transaction, error) bool) {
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
