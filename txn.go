package raidstorage

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/prepared"
	"github.com/zeoraid/raidstorage/internal/mirror/throttle"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// The states of a mirrorTxn.
const (
	txnOpen int32 = iota
	txnPrepared
	txnVoted
	txnEnded
)

var txnStateNames = [...]string{"not voted", "prepared", "voted", "ended"}

// mirrorTxn implements Txn, UndoTxn, BlobTxn and PrepareTxn.
type mirrorTxn struct {
	m        *Mirror
	meta     Meta
	explicit bool // the caller chose the tid
	log      opLog
	state    atomic.Int32  // one of the states above; Close may abort a voted transaction
	voters   []voter       // set by the vote, which holds the commit slot
	after    TID           // set by the vote: the preceding transaction in the log
	prepared *prepared.Txn // not nil if Prepare has succeeded
	// preparedAt is the time of the prepare. The tid is not earlier (rule A6).
	preparedAt TID
	finishing  time.Time // when the finish was started on the backends
	ticket     throttle.Ticket
	tracked    *points.Vote // see trackVote; may be nil
	// onLocked, if not nil, runs when the vote has taken the commit slot. It may stage more changes.
	onLocked func(context.Context) error
}

// voter is a backend's transaction that has voted, and holds the backend's commit lock. A prepared
// transaction votes on the backends as part of its finish (rule A8), so its voters have no txn.
type voter struct {
	session *session
	txn     guard.Held[Txn]
	vote    Vote
	failed  error // why a prepared transaction is not sent to this backend, or nil
}

// sessions returns the sessions of the voters.
func (t *mirrorTxn) sessions() []*session {
	sessions := make([]*session, len(t.voters))
	for i, v := range t.voters {
		sessions[i] = v.session
	}
	return sessions
}

var (
	_ UndoTxn            = (*mirrorTxn)(nil)
	_ BlobTxn            = (*mirrorTxn)(nil)
	_ storage.PrepareTxn = (*mirrorTxn)(nil)
)

// Begin implements [Storage].
func (m *Mirror) Begin(ctx context.Context, meta Meta) (Txn, error) {
	if m.view.Load().closed {
		return nil, ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := argcheck.Meta(&meta); err != nil {
		return nil, err
	}
	if meta.Status == 0 {
		meta.Status = StatusNormal
	}
	meta.Deferred = false // an acknowledged commit must be durable
	m.begun.Add(1)
	t := &mirrorTxn{m: m, meta: meta, explicit: meta.TID != 0}
	t.log.cfg, t.log.limit = &m.cfg, m.cfg.SpoolBytes
	t.log.users.Store(1)
	return t, nil
}

// staging returns an error unless the transaction can accept more operations.
func (t *mirrorTxn) staging(ctx context.Context, op string) error {
	if state := t.state.Load(); state != txnOpen {
		return &TxnStateError{Op: op, State: txnStateNames[state]}
	}
	if t.m.ctx.Err() != nil {
		return ErrClosed
	}
	return ctx.Err()
}

// Store implements Txn.
func (t *mirrorTxn) Store(ctx context.Context, oid OID, serial TID, data []byte) error {
	if err := t.staging(ctx, "store"); err != nil {
		return err
	}
	if len(data) == 0 {
		return &InvalidError{Op: "store", Reason: "no data"}
	}
	if err := CheckStoredOID(oid, serial); err != nil {
		return err
	}
	return t.log.add(op{kind: opStore, oid: oid, serial: serial, data: data})
}

// Delete implements Txn.
func (t *mirrorTxn) Delete(ctx context.Context, oid OID, serial TID) error {
	if err := t.staging(ctx, "delete"); err != nil {
		return err
	}
	return t.log.add(op{kind: opDelete, oid: oid, serial: serial})
}

// CheckCurrent implements Txn.
func (t *mirrorTxn) CheckCurrent(ctx context.Context, oid OID, serial TID) error {
	if err := t.staging(ctx, "check current"); err != nil {
		return err
	}
	return t.log.add(op{kind: opCheck, oid: oid, serial: serial})
}

// Restore implements Txn.
func (t *mirrorTxn) Restore(ctx context.Context, r Record) error {
	if err := t.staging(ctx, "restore"); err != nil {
		return err
	}
	if r.TID != t.meta.TID || !t.explicit {
		return &InvalidError{Op: "restore", Reason: "record tid does not match the transaction tid"}
	}
	o := op{kind: opRestore, oid: r.OID, serial: r.TID, dataTID: r.DataTID, data: r.Data}
	if r.OpenBlob == nil {
		return t.log.add(o)
	}
	if err := supportsWrite[BlobLoader](t.m); err != nil {
		return err
	}
	blob, err := r.OpenBlob(heal.ForCopy(ctx))
	if err != nil {
		return err
	}
	return errors.Join(t.log.addBlob(ctx, o, blob), blob.Close())
}

// StoreBlob implements BlobTxn. It spools the blob to a temporary file, which all backends read.
func (t *mirrorTxn) StoreBlob(ctx context.Context, oid OID, serial TID, data []byte, blob io.Reader) error {
	if err := t.storingBlob(ctx, "store blob", oid, serial, data); err != nil {
		return err
	}
	return t.log.addBlob(ctx, op{kind: opBlob, oid: oid, serial: serial, data: data}, blob)
}

func (t *mirrorTxn) storingBlob(ctx context.Context, op string, oid OID, serial TID, data []byte) error {
	if err := t.staging(ctx, op); err != nil {
		return err
	}
	if len(data) == 0 {
		return &InvalidError{Op: op, Reason: "no data"}
	}
	if err := CheckStoredOID(oid, serial); err != nil {
		return err
	}
	t.m.verifier.BlobStored(oid)
	return supportsWrite[BlobLoader](t.m)
}

// MoveBlob is like StoreBlob, but takes over the file at path instead of copying it, as ZODB's
// storeBlob does. After success, the file is unlinked, belongs to the transaction, and must not be
// written. After an error, it is left in place. MoveBlob returns an *InvalidError if path is not a
// regular file.
func (t *mirrorTxn) MoveBlob(ctx context.Context, oid OID, serial TID, data []byte, path string) error {
	if err := t.storingBlob(ctx, "move blob", oid, serial, data); err != nil {
		return err
	}
	spool, err := openBlobSpool(t.m.cfg.disks, path)
	if err != nil {
		return err
	}
	if err := t.log.addSpool(op{kind: opBlob, oid: oid, serial: serial, data: data}, spool); err != nil {
		return err
	}
	if err := t.m.cfg.disks.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.m.cfg.Logger.Warn("cannot remove blob file", "path", path, "err", err)
	}
	return nil
}

// Undo implements UndoTxn. The backends have equal logs, so each derives the same records.
func (t *mirrorTxn) Undo(ctx context.Context, tid TID) error {
	if err := t.staging(ctx, "undo"); err != nil {
		return err
	}
	if err := supportsWrite[Undoer](t.m); err != nil {
		return err
	}
	return t.log.add(op{kind: opUndo, serial: tid})
}

// opKind identifies a staging method of Txn.
type opKind uint8

const (
	opStore opKind = iota
	opDelete
	opCheck
	opRestore
	opUndo
	opBlob
)

// op is one staged call.
type op struct {
	kind    opKind
	spilled bool // data is in the spool
	oid     OID
	serial  TID // the revision read, the record to restore, or the transaction to undo
	dataTID TID
	data    []byte
	size    int
	blob    *blobSpool
}

// opLog buffers a transaction's operations until its vote, so that a slow client holds no backend
// (rule C1). Data beyond the limit is spooled to a temporary file. One goroutine writes the log,
// and then several read it concurrently.
type opLog struct {
	cfg    *Config // for the spool directories
	limit  int64   // maximum bytes in memory
	memory int64
	ops    []op
	file   *tempdir.File      // nil until needed
	spool  *tempdir.Encrypted // reads and writes file
	end    int64              // the size of the spooled data
	tail   []byte             // the end of that data, which is not in the file yet
	maxOID OID
	blobs  bool
	// replicates means that the transaction comes from this mirror, and may have blobs that no client would get.
	replicates bool
	// users counts the transaction and the workers that replay it. A hung worker may resume long
	// after the transaction has ended.
	users atomic.Int32
}

func (l *opLog) add(o op) error {
	if o.oid <= MaxGivenOID { // a higher oid would leave none to allocate
		l.maxOID = max(l.maxOID, o.oid)
	}
	if o.data != nil {
		o.size = len(o.data)
		if l.memory += int64(o.size); l.memory > l.limit {
			if err := l.spill(&o); err != nil {
				return err
			}
		}
	}
	l.ops = append(l.ops, o)
	return nil
}

func (l *opLog) spill(o *op) error {
	if l.file == nil {
		f, err := l.cfg.tempFile()
		if err != nil {
			return err
		}
		l.file = f
		l.spool = tempdir.Encrypt(f)
	}
	if size := int64(len(l.tail) + o.size); size <= min(l.limit, spoolStep) { // a write costs more than a small record
		l.tail = append(l.tail, o.data...)
	} else {
		_, err := l.spool.WriteAt(l.tail, l.end-int64(len(l.tail)))
		if err == nil {
			_, err = l.spool.WriteAt(o.data, l.end)
		}
		if err != nil {
			return fmt.Errorf("spool transaction: %w", err)
		}
		l.tail = l.tail[:0]
	}
	l.memory -= int64(o.size)
	o.spilled, o.data = true, nil
	l.end += int64(o.size)
	return nil
}

func (l *opLog) addBlob(ctx context.Context, o op, blob io.Reader) error {
	if r, ok := blob.(*takenReader); ok && r.taken.cfg == l.cfg {
		return l.addSpool(o, &blobSpool{bytes: r.taken.spool.bytes, copies: r.taken.spool.copies})
	}
	spool, err := newBlobSpool(ctx, l.cfg, blob)
	if err != nil {
		return err
	}
	if d := spool.damage; d != nil && (o.kind != opRestore || (d.Postponed || d.Padded) && !l.replicates) {
		return errors.Join(d, spool.close())
	}
	return l.addSpool(o, spool)
}

func (l *opLog) addSpool(o op, spool *blobSpool) error {
	l.blobs = true
	o.blob = spool
	if err := l.add(o); err != nil {
		return errors.Join(err, spool.close())
	}
	return nil
}

// replay stages all operations in txn, a transaction of s.
func (l *opLog) replay(ctx context.Context, s *session, d guard.Direct, meta Meta, txn Txn) error {
	spool := l.spooled(s)
	for i := range l.ops {
		o := &l.ops[i]
		data, err := o.read(spool)
		if err != nil {
			return err
		}
		switch o.kind {
		case opStore:
			err = txn.Store(ctx, o.oid, o.serial, data)
		case opDelete:
			err = txn.Delete(ctx, o.oid, o.serial)
		case opCheck:
			err = txn.CheckCurrent(ctx, o.oid, o.serial)
		case opUndo:
			err = Undo(ctx, txn, o.serial)
		case opRestore:
			r := Record{OID: o.oid, TID: meta.TID, Data: data, DataTID: o.dataTID}
			if o.blob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) { return o.blob.openFor(ctx, s, d), nil }
			}
			err = txn.Restore(ctx, r)
		case opBlob:
			err = o.storeBlob(ctx, s, d, txn, data)
		}
		if err != nil {
			return err
		}
		if o.blob != nil { // the backend may not report its own progress
			deadline.Report(ctx)
		}
	}
	return nil
}

// spooled returns a reader of the spooled data, or nil if there is none. s is as for fromSpool.
func (l *opLog) spooled(s *session) io.Reader {
	if l.file == nil {
		return nil
	}
	written := io.NewSectionReader(l.spool, 0, l.end-int64(len(l.tail)))
	return bufio.NewReaderSize(io.MultiReader(&readers.Spooled{Bytes: s.fromSpool(written)}, bytes.NewReader(l.tail)), spoolStep)
}

// read returns the data of o. The caller reads all operations in order, with one result of opLog.spooled.
func (o *op) read(spool io.Reader) ([]byte, error) {
	if !o.spilled {
		return o.data, nil
	}
	data := make([]byte, o.size)
	_, err := io.ReadFull(spool, data)
	return data, err
}

func (o *op) storeBlob(ctx context.Context, s *session, d guard.Direct, txn Txn, data []byte) error {
	r := o.blob.openFor(ctx, s, d)
	return errors.Join(StoreBlob(ctx, txn, o.oid, o.serial, data, r), r.Close())
}

// acquire takes a reference to the temporary files. It returns false if they are already gone.
func (l *opLog) acquire() bool {
	for {
		n := l.users.Load()
		if n == 0 || l.users.CompareAndSwap(n, n+1) {
			return n > 0
		}
	}
}

// release drops a reference, and closes the temporary files with the last one.
func (l *opLog) release() {
	if l.users.Add(-1) > 0 {
		return
	}
	if l.file != nil {
		l.file.Close()
	}
	if l.blobs {
		for _, o := range l.ops {
			if o.blob != nil {
				o.blob.close()
			}
		}
	}
}

// tempFile creates a file in the first usable directory of TempDirs, or else in TempDir. It is unlinked,
// so that a crash leaves nothing behind.
func (c *Config) tempFile() (*tempdir.File, error) {
	const pattern = "raidstorage-*"
	dirs := c.TempDirs
	if current := opening.Args(c).TempDirs; current != nil {
		dirs = current()
	}
	f, err := c.disks.Create(dirs, pattern)
	if f == nil {
		f, err = c.disks.CreateIn(c.TempDir, pattern)
	}
	if err == nil {
		if err = f.Unlink(); err == nil {
			return f, nil
		}
		f.Discard()
	}
	return nil, fmt.Errorf("spool: %w", err)
}

// work returns the extra time that t is allowed for its size.
func (t *mirrorTxn) work() time.Duration { return deadline.Allowance(len(t.log.ops), t.weight()) }

// grace returns how long a backend may stay silent after the others have answered. For an undo,
// whose size is unknown, it returns 0, so that only the timeout applies.
func (t *mirrorTxn) grace(timeout, work time.Duration) time.Duration {
	if t.log.undos() > 0 {
		return 0
	}
	return silenceOf(timeout) + work
}

// undos counts the transactions to undo.
func (l *opLog) undos() (n int) {
	for i := range l.ops {
		if l.ops[i].kind == opUndo {
			n++
		}
	}
	return n
}

// repeats reports whether a record of the transaction may repeat the data of an earlier one.
func (l *opLog) repeats() bool {
	return slices.ContainsFunc(l.ops, func(o op) bool { return o.kind == opUndo || o.dataTID != 0 })
}
