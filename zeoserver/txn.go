package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// txnState is the state of a client's transaction. See commit.go for the transitions.
type txnState uint8

const (
	staging   txnState = iota // operations are being buffered
	voting                    // a goroutine is waiting for the commit lock or voting
	resolving                 // the vote returned conflicts; the commit lock is kept
	voted                     // the storage's commit lock is held
	prepared                  // the vote was answered; the storage votes at the finish
	finishing
	ended
)

// txn is a client's transaction, from tpc_begin to its end. Nothing is validated before the vote.
type txn struct {
	c    *conn
	id   zeowire.Value // the client's id for the transaction
	meta storage.Meta
	log  opLog // used by the reader while staging or resolving, otherwise by the voting or ending goroutine
	// rejection is the error with which the vote will fail; see reject. Only the reader uses it.
	rejection error
	entry     *queueEntry // nil before the vote
	trace     txnTrace
	route     route
	removals  removalCounts // used like log

	mu       sync.Mutex // guards the fields below
	state    txnState
	cancel   context.CancelFunc // cancels the vote in progress
	done     chan struct{}      // closed when the latest vote has been answered
	previous chan struct{}      // after the vote: closed when earlier transactions are published; may be nil
	after    storage.TID        // after the vote: the last tid under the commit lock; 0 if the lock is shared
	awaited  bool               // a goroutine is waiting to answer lastTransaction
	timer    *time.Timer        // the transaction timeout
	timerGen int                // incremented when the timer is stopped, because it may already be firing
	answered time.Time          // when its latest vote was answered
	settled  bool

	// The voting goroutine uses these fields, and then the one that ends the transaction.
	votes      int
	references referenceCheck
	tx         storage.Txn // set once the transaction has voted or is prepared
	vote       storage.Vote
	changed    []storage.OID
	merged     []storage.OID // objects whose conflicts the server merged, unsorted
	ticket     *ticket
}

func (t *txn) currentState() txnState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

// acceptsOps reports whether operations can still be staged. Operations after the final vote are
// dropped, as the Python server does.
func (t *txn) acceptsOps() bool {
	s := t.currentState()
	return s == staging || s == resolving
}

// currentTxn returns the connection's transaction, or nil if there is none or it has ended.
func (c *conn) currentTxn() *txn {
	if c.txn != nil && c.txn.currentState() == ended {
		c.txn = nil
	}
	return c.txn
}

// txnByID returns the transaction that a call names.
func (c *conn) txnByID(id zeowire.Value) (*txn, error) {
	if c.readOnly {
		return nil, zeowire.ReadOnlyError()
	}
	t := c.currentTxn()
	if t == nil {
		return nil, zeowire.StorageTransactionError(zeowire.None(), id.Clone())
	}
	if !t.id.Equal(id) {
		return nil, zeowire.StorageTransactionError(t.id, id.Clone())
	}
	return t, nil
}

func (c *conn) tpcBegin(k call, args *arguments) error {
	if c.readOnly {
		return zeowire.ReadOnlyError()
	}
	id := args.at(0)
	if t := c.currentTxn(); t != nil {
		if !t.id.Equal(id) {
			return zeowire.NewException(zeowire.ClassStorageTxn,
				zeowire.Text("Multiple simultaneous tpc_begin requests from one client."))
		}
		k.reply(zeowire.None()) // a repeated tpc_begin
		return nil
	}
	if pickled, err := zeowire.AppendPickle(nil, id); err != nil || len(pickled) > maxTxnID {
		return zeowire.ValueError("transaction id is too long")
	}
	if err := c.pythonMismatch(c.store); err != "" { // another client may have made the first commit
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	meta, rejection := metaOf(args, c.pickleEncoding())
	if args.err != nil && !k.async {
		return args.err
	}
	cfg := &c.srv.cfg
	c.txn = &txn{
		c:    c,
		id:   id.Clone(),
		meta: meta,
		log:  opLog{memoryLeft: cfg.StageMemoryBytes, budget: &c.srv.memory, temp: c.store.temp, keepBlobs: cfg.ClientConflictResolution},
	}
	c.store.stats.active.Add(1)
	if rejection != nil {
		return c.txn.rejectCall(k, rejection)
	}
	k.reply(zeowire.None())
	return nil
}

// bufferError wraps an error that prevents buffering a transaction.
func bufferError(err error) error {
	return fmt.Errorf("the server cannot buffer the transaction until its vote: %w", err)
}

const (
	maxTxnID = 1 << 10
	// maxMeta limits the user, description and extension. Files allow only 64 KiB of each, so
	// longer values would occupy memory only to be rejected at the vote.
	maxMeta = 1 << 20
)

// metaOf reads the arguments of tpc_begin: id, user, description, extension, tid and
// status.
func metaOf(args *arguments, enc zeowire.Encoding) (storage.Meta, error) {
	if n := max(len(args.bytes(1)), len(args.bytes(2))); n > maxMeta {
		return storage.Meta{}, fmt.Errorf("user or description of %d bytes is too long: at most %d are allowed", n, maxMeta)
	}
	meta := storage.Meta{
		User:        bytes.Clone(args.bytes(1)),
		Description: bytes.Clone(args.bytes(2)),
		TID:         args.tidOr(4, 0),
		Status:      storage.StatusNormal,
		Python2:     enc == zeowire.Pickle2,
	}
	if args.has(5) {
		status := args.text(5)
		if len(status) != 1 {
			args.typeError(5, "a transaction status")
		} else {
			meta.Status = storage.TxnStatus(status[0])
		}
	}
	pairs, ok := args.at(3).Pairs()
	pickled, isPickled := args.at(3).Bytes() // ZODB also accepts a pickled extension
	if args.has(3) && !ok && !isPickled {
		args.typeError(3, "a dict")
	}
	if args.err != nil {
		return storage.Meta{}, args.err
	}
	if len(pickled) > 0 {
		meta.Extension = bytes.Clone(pickled)
	}
	if len(pairs) > 0 {
		ext, err := zeowire.AppendPickleAs(enc, nil, args.at(3))
		if err != nil {
			return storage.Meta{}, fmt.Errorf("extension: %w", err)
		}
		meta.Extension = ext
	}
	if n := len(meta.Extension); n > maxMeta {
		return storage.Meta{}, fmt.Errorf("extension of %d bytes is too long: at most %d are allowed", n, maxMeta)
	}
	return meta, nil
}

// stage appends an operation to the transaction with the given id.
func (c *conn) stage(k call, id zeowire.Value, o op, data []byte) error {
	t, err := c.txnByID(id)
	if err != nil {
		return err
	}
	switch o.kind {
	case opStore, opDelete, opRestore:
		c.store.stats.stores.Add(1)
	}
	if t.acceptsOps() && t.rejection == nil {
		if err := t.log.add(o, data); err != nil {
			return t.rejectCall(k, bufferError(err))
		}
		t.noteStore(o.oid)
		t.removals.note(o)
	}
	k.reply(zeowire.None())
	return nil
}

func (c *conn) storeA(k call, args *arguments) error {
	o := op{kind: opStore, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data := args.record(2)
	if args.err != nil {
		return c.rejectArgument(k, args.at(3), args.err)
	}
	return c.stage(k, args.at(3), o, data)
}

func (c *conn) checkCurrentSerial(k call, args *arguments) error {
	o := op{kind: opCheck, oid: args.oid(0), serial: args.tidOr(1, 0)}
	if args.err != nil {
		return c.rejectArgument(k, args.at(2), args.err)
	}
	return c.stage(k, args.at(2), o, nil)
}

func (c *conn) deleteObject(k call, args *arguments) error {
	o := op{kind: opDelete, oid: args.oid(0), serial: args.tidOr(1, 0)}
	if args.err != nil {
		return c.rejectArgument(k, args.at(2), args.err)
	}
	return c.stage(k, args.at(2), o, nil)
}

func (c *conn) restoreA(k call, args *arguments) error {
	o := op{kind: opRestore, oid: args.oid(0), serial: args.tid(1), noData: !args.has(2), prev: args.tidOr(3, 0)}
	var data []byte
	if !o.noData {
		data = args.record(2)
	}
	if args.err != nil {
		return c.rejectArgument(k, args.at(4), args.err)
	}
	return c.stage(k, args.at(4), o, data)
}

// undoA stages an undo. The transaction to undo is given by its id in the undo log.
func (c *conn) undoA(k call, args *arguments) error {
	tid, ok := zeowire.ParseUndoID(args.bytes(0))
	if args.err != nil {
		return c.rejectArgument(k, args.at(1), args.err)
	}
	if !ok {
		const reason = "Invalid transaction id: undo needs the id of an entry of undoLog"
		return c.rejectArgument(k, args.at(1), zeowire.UndoError(zeowire.UndoFailure{Reason: reason}, false))
	}
	return c.stage(k, args.at(1), op{kind: opUndo, prev: tid}, nil)
}

// Most calls of a transaction are asynchronous and cannot report an error. The Python server closes
// the connection instead, which affects every thread that shares it. This server rejects only the
// transaction, and its vote reports the reason. Protocol violations still close the connection.

// reject makes the vote fail with err, and releases the transaction's buffers immediately. Only the
// reader may call it, while the transaction is staging or resolving.
func (t *txn) reject(err error) {
	if t.rejection != nil {
		return
	}
	t.rejection = err
	t.log.close(t.c.ctx)
	t.c.logger().Warn("transaction rejected", "storage", t.c.store.name, "err", err)
}

// rejectCall rejects t because k failed. It returns err if k expects a reply.
func (t *txn) rejectCall(k call, err error) error {
	t.reject(err)
	if k.async {
		return nil
	}
	return err
}

// rejectArgument handles a call of the transaction id that has a wrong argument. The Python server
// does not look at the arguments before the vote, so an asynchronous call must not close the connection.
func (c *conn) rejectArgument(k call, id zeowire.Value, wrong error) error {
	t, err := c.txnByID(id)
	if err != nil || !k.async {
		return wrong
	}
	if t.acceptsOps() {
		t.reject(wrong)
	}
	return nil
}

// voteRejected ends a rejected transaction and replies with the reason, which reject has already
// logged. Only the reader may call it.
func (t *txn) voteRejected(k call) error {
	t.c.store.stats.aborts.Add(1)
	t.c.txn = nil
	t.release()
	t.settle()
	if k.async {
		return t.rejection
	}
	k.send(k.exception(exceptionOf(t.rejection)), t.c.out.send)
	return nil
}

// rejectOversized skips a message that is too long. It assumes that the message is a record of the
// transaction being staged, and rejects that. Without such a transaction it returns an error.
func (c *conn) rejectOversized(e *zeowire.FrameError) error {
	err := fmt.Errorf("message of %d bytes is too large: max-message-size allows %d", e.Length, e.Limit)
	t := c.currentTxn()
	if t == nil || !t.acceptsOps() {
		return errors.Join(errTooLong, err)
	}
	t.reject(err)
	return c.r.frames.Skip(e)
}
