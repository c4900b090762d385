package memstorage

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/storage"
)

// kind is the origin of a staged record.
type kind byte

const (
	kindStore kind = iota
	kindDelete
	kindRestore
	kindUndo   // not a record, but the request to undo transaction tid
	kindUndone // made by an undo
)

type txnState byte

const (
	stateOpen txnState = iota
	stateVoted
	stateEnded
)

// txn is a transaction in progress. It embeds its log entry and space for the first record, so that
// a small commit needs one allocation.
type txn struct {
	transaction // records are the staged ones, in order, until Vote
	first       [1]record

	h       *handle
	state   txnState
	dirty   bool // Vote must merge the staged records
	checks  []check
	changed []storage.OID
	fresh   int // number of objects that did not exist at Vote
}

// check is a request that oid's serial be current.
type check struct {
	after  int // how many records were staged before it
	oid    storage.OID
	serial storage.TID
}

// Begin implements [storage.Storage]. It copies the slices in meta. The
// returned transaction implements [storage.UndoTxn] and
// [storage.BlobTxn].
func (s *Storage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	h := s.handle()
	if h.closed.Load() {
		return nil, storage.ErrClosed
	}
	if err := argcheck.Meta(&meta); err != nil {
		return nil, err
	}
	if meta.Status == 0 {
		meta.Status = storage.StatusNormal
	}
	t := &txn{h: h}
	t.Meta = meta
	t.Deferred, t.StepsBack = false, false // they are not part of the log
	if n := len(meta.User) + len(meta.Description) + len(meta.Extension); n > 0 {
		own := make([]byte, 0, n)
		for _, field := range []*[]byte{&t.User, &t.Description, &t.Extension} {
			start := len(own)
			own = append(own, *field...)
			*field = own[start:len(own):len(own)]
		}
	}
	t.records = t.first[:0]
	return t, nil
}

// usable returns an error if changes can no longer be staged.
func (t *txn) usable(ctx context.Context, op string) error {
	switch {
	case t.state == stateVoted && !t.h.closed.Load():
		return &storage.TxnStateError{Op: op, State: "voted"}
	case t.state == stateEnded:
		return &storage.TxnStateError{Op: op, State: "ended"}
	case t.h.closed.Load():
		return storage.ErrClosed
	}
	return ctx.Err()
}

// stage appends a record. The first is stored in t itself, and the second allocates space for
// several.
func (t *txn) stage(rec record) {
	if n := len(t.records); n > 0 {
		t.dirty = t.dirty || rec.oid <= t.records[n-1].oid // the oid may be a duplicate
		if n == 1 {
			t.records = slices.Grow(t.records, 15)
		}
	}
	t.records = append(t.records, rec)
}

// Store implements storage.Txn.
func (t *txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	return t.store(ctx, "store", oid, serial, data, nil)
}

// StoreBlob implements storage.BlobTxn. It holds the blob in memory.
func (t *txn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	if err := t.usable(ctx, "store blob"); err != nil {
		return err
	}
	content, err := readBlob(ctx, blob)
	if err != nil {
		return fmt.Errorf("read the blob of object %v: %w", oid, err)
	}
	return t.store(ctx, "store blob", oid, serial, data, content)
}

func (t *txn) store(ctx context.Context, op string, oid storage.OID, serial storage.TID, data []byte, blob *[]byte) error {
	if err := t.usable(ctx, op); err != nil {
		return err
	}
	if len(data) == 0 {
		return &storage.InvalidError{Op: op, Reason: fmt.Sprintf("no data for object %v", oid)}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	t.stage(record{oid: oid, tid: serial, data: bytes.Clone(data), blob: blob})
	return nil
}

// Delete implements storage.Txn.
func (t *txn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.usable(ctx, "delete"); err != nil {
		return err
	}
	t.stage(record{oid: oid, tid: serial, kind: kindDelete})
	return nil
}

// CheckCurrent implements storage.Txn.
func (t *txn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	if err := t.usable(ctx, "check current"); err != nil {
		return err
	}
	t.checks = append(t.checks, check{len(t.records), oid, serial})
	return nil
}

// Restore implements storage.Txn.
func (t *txn) Restore(ctx context.Context, rec storage.Record) error {
	if err := t.usable(ctx, "restore"); err != nil {
		return err
	}
	if rec.TID != t.TID || rec.TID == 0 {
		return &storage.InvalidError{Op: "restore",
			Reason: fmt.Sprintf("record of transaction %v does not belong to transaction %v", rec.TID, t.TID)}
	}
	staged := record{oid: rec.OID, tid: rec.TID, data: bytes.Clone(rec.Data), dataTID: rec.DataTID, kind: kindRestore}
	if rec.Data != nil && len(rec.Data) == 0 {
		return &storage.InvalidError{Op: "restore", Reason: fmt.Sprintf("no data for object %v", rec.OID)}
	}
	if rec.OpenBlob != nil {
		blob, err := rec.OpenBlob(ctx)
		if err != nil {
			return fmt.Errorf("open the blob of object %v: %w", rec.OID, err)
		}
		staged.blob, err = readBlob(ctx, blob)
		if closeErr := blob.Close(); err == nil {
			err = closeErr
		}
		if err != nil {
			return fmt.Errorf("read the blob of object %v: %w", rec.OID, err)
		}
	}
	t.stage(staged)
	return nil
}

// Undo implements storage.UndoTxn.
func (t *txn) Undo(ctx context.Context, tid storage.TID) error {
	if err := t.usable(ctx, "undo"); err != nil {
		return err
	}
	t.stage(record{tid: tid, kind: kindUndo})
	t.dirty = true
	return nil
}

// StartFinish implements storage.FinishStarter. The finish completes at once.
func (t *txn) StartFinish(ctx context.Context) (wait func(context.Context) error, err error) {
	if _, err := t.Finish(ctx); err != nil {
		return nil, err
	}
	return func(context.Context) error { return nil }, nil
}

// Finish implements storage.Txn. It never waits, so it ignores the context.
func (t *txn) Finish(context.Context) (storage.TID, error) {
	switch t.state {
	case stateOpen:
		return 0, &storage.TxnStateError{Op: "finish", State: "not voted"}
	case stateEnded:
		return 0, &storage.TxnStateError{Op: "finish", State: "ended"}
	}
	t.state = stateEnded
	db := t.h.db
	db.mu.Lock()
	if db.voted != t { // only Close takes the lock away from a voted transaction
		db.mu.Unlock()
		return 0, storage.ErrClosed
	}
	db.voted = nil
	db.apply(t)
	db.mu.Unlock()
	// The commit lock is still held, so subscribers are notified in tid order.
	db.notify(t)
	<-db.commit
	t.changed, t.checks = nil, nil // the log retains t, so release what it does not need
	return t.TID, nil
}

// apply makes a voted transaction visible. The caller holds mu.
func (db *database) apply(t *txn) {
	var fresh []object // one allocation for all new objects
	if t.fresh > 0 {
		fresh = make([]object, t.fresh)
	}
	for i := range t.records {
		rec := &t.records[i]
		obj := db.objects[rec.oid]
		if obj == nil {
			if len(fresh) == 0 {
				fresh = make([]object, 1)
			}
			obj, fresh = &fresh[0], fresh[1:]
			obj.revs = obj.first[:0]
			db.objects[rec.oid] = obj
		} else if obj.revs[len(obj.revs)-1].data != nil {
			db.live--
		}
		if rec.data != nil {
			db.live++
		}
		obj.revs = append(obj.revs, rec)
		if rec.oid <= storage.MaxGivenOID {
			db.lastOID = max(db.lastOID, rec.oid)
		}
	}
	db.log = append(db.log, &t.transaction)
	db.last = t.TID
	t.bytes = t.size()
	db.bytes += t.bytes
}

// Abort implements storage.Txn. It returns nil.
func (t *txn) Abort(context.Context) error {
	if t.state == stateVoted {
		db := t.h.db
		db.mu.Lock()
		if db.voted == t {
			db.voted = nil
			<-db.commit
		}
		db.mu.Unlock()
	}
	if t.state != stateEnded {
		t.end()
	}
	return nil
}

// end releases the staged changes of a transaction that was not committed.
func (t *txn) end() {
	t.state = stateEnded
	t.records, t.checks, t.changed = nil, nil, nil
	t.first[0] = record{}
}

// Sizes follow the FileStorage format, so that they are comparable between backends.
const (
	txnOverhead    = 23 + trailerBytes
	trailerBytes   = 8
	recordOverhead = 42
	pointerBytes   = 8
)

// size returns the bytes that the transaction would take in a file.
func (t *transaction) size() int64 {
	n := txnOverhead + len(t.User) + len(t.Description) + len(t.Extension)
	for i := range t.records {
		n += recordOverhead + pointerBytes
		if rec := &t.records[i]; rec.data != nil && rec.dataTID == 0 {
			n += len(rec.data) - pointerBytes
		}
	}
	return int64(n)
}

func readBlob(ctx context.Context, r io.Reader) (*[]byte, error) {
	content, err := io.ReadAll(readers.WithContext(ctx, r))
	return &content, err
}

func openBlob(content *[]byte) io.ReadCloser {
	return readers.Preloaded{Reader: bytes.NewReader(*content)}
}
