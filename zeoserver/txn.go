package zeoserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// txnState is where a client's transaction is.
type txnState uint8

const (
	staging    txnState = iota // operations are collected
	voting                     // a goroutine waits for its turn, or votes
	resolving                  // the vote was answered with conflicts; the turn is kept
	voted                      // the storage's commit lock is held
	earlyVoted                 // the vote was answered, and takes place when the client finishes
	finishing
	ended
)

// txn is the transaction of a connection, from tpc_begin to its end. Nothing is
// checked before it votes.
type txn struct {
	c    *conn
	id   zeowire.Value // as the client calls it
	meta storage.Meta
	log  opLog // the reader's while staging or resolving, else the goroutine's that votes or ends
	// rejection is why the vote will fail, see txn.go; the reader's.
	rejection error
	entry     *queueEntry // nil before the vote

	mu       sync.Mutex // guards the fields below
	state    txnState
	cancel   context.CancelFunc // of the vote under way
	done     chan struct{}      // closed when the last vote was answered
	previous chan struct{}      // once voted, closed when the transactions before it are published; may be nil
	awaited  bool               // lastTransaction waits for done, or before
	timer    *time.Timer        // of the transaction timeout
	timerGen int                // goes up when it is stopped: it may be about to fire
	settled  bool

	// Of the goroutine that votes, then of the one that ends the transaction.
	votes   int
	tx      storage.Txn // of the storage, once voted
	vote    storage.Vote
	changed []storage.OID
	merged  []storage.OID // whose conflicts the server has merged, in any order
	ticket  *ticket
}

func (t *txn) currentState() txnState {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state
}

// acceptsOps tells whether operations can be added. After a vote there is none to come that
// would see them, so they are dropped, as ZEO does.
func (t *txn) acceptsOps() bool {
	s := t.currentState()
	return s == staging || s == resolving
}

// currentTxn returns the connection's transaction, nil if there is none any more.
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
		k.reply(zeowire.None()) // a repeated one
		return nil
	}
	if pickled, err := zeowire.AppendPickle(nil, id); err != nil || len(pickled) > maxTxnID {
		return zeowire.ValueError("transaction id is too long")
	}
	if err := c.pythonMismatch(c.store); err != "" { // somebody else was the first to write
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	meta, rejection := metaOf(args, c.pickleEncoding())
	if args.err != nil {
		return args.err
	}
	cfg := &c.srv.cfg
	c.txn = &txn{c: c, id: id.Clone(), meta: meta, log: opLog{memoryLeft: cfg.StageMemoryBytes, budget: &c.srv.memory, temp: c.store.temp, keepBlobs: cfg.ClientConflictResolution}}
	c.store.stats.active.Add(1)
	if rejection != nil {
		return c.txn.rejectCall(k, rejection)
	}
	k.reply(zeowire.None())
	return nil
}

// bufferError is the error of a transaction that cannot be kept until its vote.
func bufferError(err error) error {
	return fmt.Errorf("the server cannot buffer the transaction until its vote: %w", err)
}

const (
	maxTxnID = 1 << 10
	// maxMeta bounds the user, the description and the extension. Files take 64 KiB of each;
	// what is longer would wait in memory to be refused.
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
	pickled, isPickled := args.at(3).Bytes() // as ZODB takes it, too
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

// stage appends an operation to the transaction that id names.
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
	}
	k.reply(zeowire.None())
	return nil
}

func (c *conn) storeA(k call, args *arguments) error {
	o := op{kind: opStore, oid: args.oid(0), serial: args.tidOr(1, 0)}
	data := args.bytes(2)
	if args.err != nil {
		return args.err
	}
	return c.stage(k, args.at(3), o, data)
}

func (c *conn) checkCurrentSerial(k call, args *arguments) error {
	o := op{kind: opCheck, oid: args.oid(0), serial: args.tidOr(1, 0)}
	if args.err != nil {
		return args.err
	}
	return c.stage(k, args.at(2), o, nil)
}

func (c *conn) deleteObject(k call, args *arguments) error {
	o := op{kind: opDelete, oid: args.oid(0), serial: args.tidOr(1, 0)}
	if args.err != nil {
		return args.err
	}
	return c.stage(k, args.at(2), o, nil)
}

func (c *conn) restoreA(k call, args *arguments) error {
	o := op{kind: opRestore, oid: args.oid(0), serial: args.tid(1), noData: !args.has(2), prev: args.tidOr(3, 0)}
	var data []byte
	if !o.noData {
		data = args.bytes(2)
	}
	if args.err != nil {
		return args.err
	}
	return c.stage(k, args.at(4), o, data)
}

// undoA names the transaction to undo as undoLog does.
func (c *conn) undoA(k call, args *arguments) error {
	tid, ok := zeowire.ParseUndoID(args.bytes(0))
	if args.err != nil {
		return args.err
	}
	if !ok {
		return zeowire.ValueError("invalid transaction id")
	}
	return c.stage(k, args.at(1), op{kind: opUndo, prev: tid}, nil)
}

// Most calls of a transaction want no answer, so none can tell a client what is wrong: with
// ZEO's server it loses its connection, and everybody who shares it. Here what cannot be kept
// refuses the transaction instead, and its vote says why. A client that does not keep to the
// protocol loses its connection.

// reject has the vote fail with err. What the transaction holds is given back now. It is for
// the reader, while the transaction is staging or resolving.
func (t *txn) reject(err error) {
	if t.rejection != nil {
		return
	}
	t.rejection = err
	t.log.close()
	t.c.logger().Warn("transaction rejected", "storage", t.c.store.name, "err", err)
}

// rejectCall answers a call of t that failed: t is refused, and a call that wants an answer
// gets the error, too.
func (t *txn) rejectCall(k call, err error) error {
	t.reject(err)
	if k.async {
		return nil
	}
	return err
}

// voteRejected ends a transaction that was refused, and says why; the log has it already. It is
// for the reader.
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

// rejectOversized reads over a message that is too long. If a transaction is being written, it is
// its record.
func (c *conn) rejectOversized(e *zeowire.FrameError) error {
	err := fmt.Errorf("message of %d bytes is too large: max-message-size allows %d", e.Length, e.Limit)
	t := c.currentTxn()
	if t == nil || !t.acceptsOps() {
		return errors.Join(errTooLong, err)
	}
	t.reject(err)
	return c.r.frames.Skip(e)
}
