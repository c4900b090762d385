package zeoclient

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A transaction is buffered in the client and sent when it votes. The server validates nothing
// earlier anyway, and this lets any number of transactions be open although a connection has only
// one at a time.

type opKind int

const (
	opStore opKind = iota
	opDelete
	opCheck
	opRestore
	opUndo
)

// op is a staged change.
type op struct {
	kind    opKind
	oid     storage.OID
	tid     storage.TID // the serial, or the transaction to undo
	data    []byte
	dataTID storage.TID
	blob    *stagedBlob  // nil if there is none or upload is set
	upload  *earlyUpload // the blob's early upload, which may have been evicted
	// current means that the serial is queried at the vote. The protocol can restore a record with
	// a blob only as such a store.
	current bool
	dropped bool // superseded by a later op
	// replaces is the serial over which a restored record is stored instead, or 0; see findReplaced.
	replaces storage.TID
}

type txnState int

const (
	stateOpen txnState = iota
	stateVoted
	stateEnded
)

// txn implements [storage.Txn] and its optional interfaces. Begin hides those that the server does
// not support.
type txn struct {
	s         *Storage
	meta      storage.Meta
	extension zeowire.Value
	ops       []op
	changes   map[storage.OID]int // index in ops of each object's last change
	state     txnState
	spool     *tempdir.File // an unlinked file with the staged blobs; nil until needed
	spoolSize int64

	// The vote sets these fields.
	c       *conn
	id      int64 // identifies the transaction on its connection
	hasUndo bool
	undone  []storage.OID // the objects that the undos changed

	origin *gatewayproto.Origin // set if a gateway forwards the transaction; see gateway.go
	begun  bool                 // its tpc_begin has been sent
}

// These types expose fewer methods, for servers without undo or blobs.
type (
	plainTxn struct{ storage.FinishSender }
	undoTxn  struct {
		storage.FinishSender
		undoer
	}
	blobTxn struct {
		storage.FinishSender
		blobStorer
	}
	undoer interface {
		Undo(ctx context.Context, tid storage.TID) error
	}
	blobStorer interface {
		StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error
	}
)

var (
	_ storage.UndoTxn      = (*txn)(nil)
	_ storage.BlobTxn      = (*txn)(nil)
	_ storage.FinishSender = (*txn)(nil)
)

// Begin implements [storage.Storage]. Nothing is sent to the server before
// the vote.
//
// Begin returns a [*storage.InvalidError] if the Extension is not a pickled
// dict of plain values, which is all that the protocol can carry. It returns a
// [*storage.UnsupportedError] if meta.TID is set and the server's storage
// does not accept explicit tids, as with a mappingstorage or demostorage.
func (s *Storage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := s.begin(ctx); err != nil {
		return nil, err
	}
	defer s.calls.Done()
	if s.ReadOnly() {
		return nil, &storage.ReadOnlyError{Storage: s.opts.Name}
	}
	if err := argcheck.Meta(&meta); err != nil {
		return nil, err
	}
	if meta.TID != 0 && !s.capabilities().restore {
		return nil, &storage.UnsupportedError{Storage: s.opts.Name, Capability: "a transaction with a given tid"}
	}
	extension, err := wireExtension(meta.Extension, s.Python2())
	if err != nil {
		return nil, err
	}
	if meta.Status == 0 {
		meta.Status = storage.StatusNormal
	}
	t := &txn{s: s, meta: meta, extension: extension, changes: map[storage.OID]int{}}
	switch can := s.capabilities(); {
	case s.opts.Overlap:
		return t.asFinishStarter(can), nil
	case can.undo && can.blobs:
		return t, nil
	case can.undo:
		return undoTxn{t, t}, nil
	case can.blobs:
		return blobTxn{t, t}, nil
	}
	return plainTxn{t}, nil
}

// checkOpen returns an error unless a change can be staged.
func (t *txn) checkOpen(ctx context.Context, op string) error {
	switch {
	case t.state == stateVoted:
		return &storage.TxnStateError{Op: op, State: "voted"}
	case t.state == stateEnded:
		return &storage.TxnStateError{Op: op, State: "ended"}
	case t.s.isStopped():
		return storage.ErrClosed
	}
	return ctx.Err()
}

// isStopped reports whether the storage is closed.
func (s *Storage) isStopped() bool {
	select {
	case <-s.closed:
		return true
	default:
		return false
	}
}

// change stages a change of an object, replacing any earlier one.
func (t *txn) change(o op) {
	if i, twice := t.changes[o.oid]; twice {
		earlier := &t.ops[i]
		earlier.dropped, earlier.data = true, nil
		t.closeBlob(earlier)
	}
	t.changes[o.oid] = len(t.ops)
	t.ops = append(t.ops, o)
}

// Store implements [storage.Txn].
func (t *txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	return t.store(ctx, "store", oid, serial, data, nil)
}

func (t *txn) store(ctx context.Context, name string, oid storage.OID, serial storage.TID, data []byte, blob *stagedBlob) error {
	if err := t.checkOpen(ctx, name); err != nil {
		return err
	}
	if len(data) == 0 {
		return &storage.InvalidError{Op: name, Reason: "no data"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	t.change(op{kind: opStore, oid: oid, tid: serial, data: data, blob: blob})
	return nil
}

// StoreBlob implements [storage.BlobTxn]. The blob is kept in a file until the vote.
func (t *txn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	if err := t.checkOpen(ctx, "store blob"); err != nil {
		return err
	}
	if r, ok := blob.(*earlyUploadReader); ok && r.upload.s == t.s {
		if err := t.store(ctx, "store blob", oid, serial, data, nil); err != nil {
			return err
		}
		t.ops[len(t.ops)-1].upload = r.upload
		return nil
	}
	staged, err := t.stageBlob(ctx, oid, blob)
	if err != nil {
		return err
	}
	if err := t.store(ctx, "store blob", oid, serial, data, staged); err != nil {
		staged.drop()
		return err
	}
	return nil
}

// Delete implements [storage.Txn].
func (t *txn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.checkOpen(ctx, "delete"); err != nil {
		return err
	}
	if !t.s.capabilities().delete {
		return &storage.UnsupportedError{Storage: t.s.Name(), Capability: "Delete"}
	}
	t.change(op{kind: opDelete, oid: oid, tid: serial})
	return nil
}

// CheckCurrent implements [storage.Txn].
func (t *txn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.checkOpen(ctx, "check current"); err != nil {
		return err
	}
	t.ops = append(t.ops, op{kind: opCheck, oid: oid, tid: serial})
	return nil
}

// Restore implements [storage.Txn]. The protocol cannot restore a blob, so such a record is stored
// over the current revision, which has the same effect under the transaction's tid.
func (t *txn) Restore(ctx context.Context, record storage.Record) error {
	if err := t.checkOpen(ctx, "restore"); err != nil {
		return err
	}
	if record.TID != t.meta.TID || record.TID == 0 {
		return &storage.InvalidError{Op: "restore", Reason: fmt.Sprintf("record of transaction %v does not belong to transaction %v", record.TID, t.meta.TID)}
	}
	o := op{kind: opRestore, oid: record.OID, tid: record.TID, data: record.Data, dataTID: record.DataTID}
	if record.OpenBlob != nil && record.Data != nil {
		if !t.s.capabilities().blobs {
			return &storage.UnsupportedError{Storage: t.s.Name(), Capability: "BlobTxn"}
		}
		blob, err := record.OpenBlob(ctx)
		if err != nil {
			return err
		}
		if r, ok := blob.(*earlyUploadReader); ok && r.upload.s == t.s {
			o.upload = r.upload
		} else {
			o.blob, err = t.stageBlob(ctx, record.OID, blob)
		}
		_ = blob.Close() // it was only read
		if err != nil {
			return err
		}
		o.kind, o.current = opStore, true
	}
	t.keepSuperseded(o.oid)
	t.change(o)
	return nil
}

// Undo implements [storage.UndoTxn].
func (t *txn) Undo(ctx context.Context, tid storage.TID) error {
	if err := t.checkOpen(ctx, "undo"); err != nil {
		return err
	}
	t.hasUndo = true
	t.ops = append(t.ops, op{kind: opUndo, tid: tid})
	return nil
}

func (o *op) hasBlob() bool { return o.blob != nil || o.upload != nil }

// closeBlob releases the blob of o.
func (t *txn) closeBlob(o *op) {
	o.upload = nil
	if o.blob != nil {
		o.blob.drop()
		o.blob = nil
	}
}

// drop removes the blob's file from the shared directory, unless the server has renamed it.
func (b *stagedBlob) drop() {
	if b.path != "" {
		_ = os.Remove(b.path) // the name is unique to this transaction
	}
}

// end discards the staged changes.
func (t *txn) end() {
	t.state = stateEnded
	for i := range t.ops {
		t.closeBlob(&t.ops[i])
	}
	if t.spool != nil {
		_ = t.spool.Close()
	}
	t.ops, t.changes, t.spool = nil, nil, nil
}
