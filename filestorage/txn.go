package filestorage

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/call/argcheck"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// spillAfter is the number of data bytes that a transaction keeps in memory. Further data goes to a
// temporary file until the vote.
const spillAfter = datafs.MaxChecksummedData

// txn implements storage.UndoTxn and storage.FinishStarter. It is not safe for concurrent use.
// Storage.Close aborts it by refusing all later calls.
type txn struct {
	s           *Storage
	meta        storage.Meta
	explicitTID bool // whether the caller chose the tid
	state       txnState
	changes     []change
	inMemory    int64
	spill       *spill
	blobs       []*blobstore.Staged
	pending     *pending // set by the vote
}

var _ storage.UndoTxn = (*txn)(nil)

type txnState int

const (
	stateOpen txnState = iota
	stateVoted
	stateEnded
)

func (st txnState) String() string {
	switch st {
	case stateOpen:
		return "not voted"
	case stateVoted:
		return "voted"
	}
	return "ended"
}

type changeKind int

const (
	kindStore changeKind = iota
	kindDelete
	kindCheck
	kindRestore
	kindUndo
)

// change is one staged call.
type change struct {
	kind changeKind
	oid  storage.OID
	tid  storage.TID       // the serial that was read, a restored record's DataTID, or the tid to undo
	blob *blobstore.Staged // nil if there is none
	payload
}

// payload is a record's data, either in memory or in the transaction's spill file.
type payload struct {
	data []byte
	size int64
	at   int64 // offset in the spill file, if data is nil and size is not 0
}

// Begin starts a transaction. It implements [storage.Storage].
func (s *Storage) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if meta.Status == 0 {
		meta.Status = storage.StatusNormal
	}
	meta.Extension = checksum.Strip(meta.Extension) // Python copies the checksum footer with the extension
	if err := argcheck.Meta(&meta); err != nil {
		return nil, err
	}
	if meta.StepsBack {
		if err := s.checkOrder(ctx, wholeCheck); err != nil {
			return nil, err
		}
	}
	if err := s.checkBegin(meta.Deferred); err != nil {
		return nil, err
	}
	t := &txn{s: s, meta: meta, explicitTID: meta.TID != 0}
	if meta.Deferred {
		if used, ok := s.voter.changeLists.Get().(*[]change); ok {
			t.changes = *used
		}
	}
	if s.blobs != nil {
		return blobTxn{t}, nil
	}
	return t, nil
}

// checkBegin returns an error if the storage is not writable. A deferred transaction leaves that to its
// vote rather than wait for the lock, which would keep a resync from reading while a batch is published.
func (s *Storage) checkBegin(deferred bool) error {
	if !deferred || s.readOnly {
		return s.writable()
	}
	if !s.mu.TryRLock() {
		return nil
	}
	defer s.mu.RUnlock()
	return s.writableLocked()
}

// Store implements storage.Txn.
func (t *txn) Store(ctx context.Context, oid storage.OID, serial storage.TID, data []byte) error {
	if len(data) == 0 {
		return &storage.InvalidError{Op: "store", Reason: "record data is empty"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	return t.stage(ctx, "store", change{kind: kindStore, oid: oid, tid: serial}, data)
}

// Delete implements storage.Txn.
func (t *txn) Delete(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, "delete", change{kind: kindDelete, oid: oid, tid: serial}, nil)
}

// CheckCurrent implements storage.Txn.
func (t *txn) CheckCurrent(ctx context.Context, oid storage.OID, serial storage.TID) error {
	return t.stage(ctx, "check current", change{kind: kindCheck, oid: oid, tid: serial}, nil)
}

// Undo implements storage.UndoTxn.
func (t *txn) Undo(ctx context.Context, tid storage.TID) error {
	return t.stage(ctx, "undo", change{kind: kindUndo, tid: tid}, nil)
}

// Restore implements storage.Txn.
func (t *txn) Restore(ctx context.Context, record storage.Record) error {
	switch {
	case t.state != stateOpen:
		return &storage.TxnStateError{Op: "restore", State: t.state.String()}
	case record.OpenBlob != nil && t.s.blobs == nil:
		return &storage.UnsupportedError{Storage: t.s.path, Capability: "BlobTxn"}
	case !t.explicitTID || record.TID != t.meta.TID:
		return &storage.InvalidError{Op: "restore", Reason: "the record's tid does not match the transaction"}
	case record.Data != nil && len(record.Data) == 0:
		return &storage.InvalidError{Op: "restore", Reason: "record data is empty"}
	}
	c := change{kind: kindRestore, oid: record.OID, tid: record.DataTID}
	if record.OpenBlob != nil {
		return t.restoreBlob(ctx, c, &record)
	}
	return t.stage(ctx, "restore", c, record.Data)
}

// stage buffers a change until the vote.
func (t *txn) stage(ctx context.Context, op string, c change, data []byte) error {
	if t.state != stateOpen {
		return &storage.TxnStateError{Op: op, State: t.state.String()}
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	select {
	case <-t.s.closing: // enter would contend with the committer for each record
		return storage.ErrClosed
	default:
	}
	c.size = int64(len(data))
	if t.inMemory+c.size <= spillAfter {
		c.data = data
		t.inMemory += c.size
	} else {
		if err := t.spillData(&c, data); err != nil {
			return err
		}
		deadline.Report(ctx)
	}
	t.changes = append(t.changes, c)
	return nil
}

// spillData writes data to the spill file. A failure leaves the change unstaged,
// and the data file is untouched.
func (t *txn) spillData(c *change, data []byte) error {
	if err := t.s.enter(); err != nil {
		return err
	}
	defer t.s.calls.Done()
	if t.spill == nil {
		sp, err := newSpill(t.s.path)
		if err != nil {
			return t.s.ioError("stage", err)
		}
		t.s.spills.Store(sp, nil)
		t.spill = sp
	}
	var err error
	if c.at, err = t.spill.add(data); err != nil {
		return t.s.ioError("stage", err)
	}
	return nil
}

// bytes returns the data of p, reading it from the spill file if necessary.
func (t *txn) bytes(p payload) ([]byte, error) {
	if p.data != nil || p.size == 0 {
		return p.data, nil
	}
	data := make([]byte, p.size)
	if err := osfile.ReadFull(t.spill.f, data, p.at); err != nil {
		return nil, t.s.ioError("read staged data", err)
	}
	return data, nil
}

// Abort implements storage.Txn. Like Finish, it waits only for the disk and cannot be canceled.
func (t *txn) Abort(ctx context.Context) error {
	if t.state == stateEnded {
		return nil
	}
	if err := t.s.enter(); err != nil {
		t.state = stateEnded // Close has aborted it
		return nil
	}
	defer t.s.calls.Done()
	defer t.end(ctx)
	if t.state != stateVoted || t.pending.unwritten {
		return nil
	}
	if err := t.s.queue.RollBack(); !t.s.queue.MustRollBack() {
		return err
	}
	return nil
}

// end releases the transaction's resources, including the commit lock. The caller has called enter.
func (t *txn) end(ctx context.Context) {
	if t.state == stateVoted {
		t.pending.removeInstalled(ctx) // before another transaction with the same tid can vote
		t.s.voter.voted = nil
		t.s.queue.Unlock()
	}
	t.state = stateEnded
	t.changes, t.pending = nil, nil
	t.dropBlobs(ctx)
	if t.spill != nil {
		t.s.spills.Delete(t.spill)
		_ = t.spill.close() // the file is unlinked and no longer needed
		t.spill = nil
	}
}

var (
	_ storage.FinishStarter = (*txn)(nil)
	_ storage.FinishStarter = blobTxn{}
)

// Finish implements storage.Txn. It releases the commit lock as soon as the transaction is queued,
// and then waits only for the disk. It ignores ctx, because the outcome of a started finish must
// not depend on cancellation.
func (t *txn) Finish(ctx context.Context) (storage.TID, error) {
	tid := t.meta.TID
	wait, err := t.StartFinish(ctx)
	if err == nil {
		err = wait(context.WithoutCancel(ctx))
	}
	if err != nil {
		return 0, err
	}
	return tid, nil
}

// StartFinish implements storage.FinishStarter. It queues the transaction.
func (t *txn) StartFinish(ctx context.Context) (wait func(context.Context) error, err error) {
	if t.state != stateVoted {
		return nil, &storage.TxnStateError{Op: "finish", State: t.state.String()}
	}
	if err := t.s.enter(); err != nil {
		return nil, err // Close has aborted it
	}
	defer t.s.calls.Done()
	s, p, tid := t.s, t.pending, t.meta.TID
	if p.unwritten {
		if err := p.store(context.WithoutCancel(ctx)); err != nil {
			t.end(ctx)
			return nil, err
		}
	}
	last, err := p.enqueue(make([]oidindex.Entry, 0, len(p.records)))
	t.end(ctx)
	if err != nil {
		return nil, &storage.OutcomeUnknownError{TID: tid, Err: err}
	}
	if last == nil {
		return func(context.Context) error { return nil }, nil
	}
	return func(ctx context.Context) error {
		if last.Deferred {
			defer s.blobs.FollowDeferred(ctx)()
		}
		err := s.awaitQueued(ctx, last)
		if err != nil && ctx.Err() == nil {
			err = &storage.OutcomeUnknownError{TID: tid, Err: err}
		}
		return err
	}, nil
}

// enqueue finishes the voted transaction, and returns the one to wait for, or nil. entries is memory for
// the positions of its records.
func (p *pending) enqueue(entries []oidindex.Entry) (*commitqueue.Txn, error) {
	s := p.t.s
	p.installed = nil // from here on, the transaction may commit
	if err := s.queue.Err(); err != nil {
		return nil, err
	}
	for i := range p.records {
		entries = append(entries, oidindex.Entry{OID: p.records[i].OID, Pos: p.records[i].Pos})
	}
	s.blobs.Finish(p.t.blobs)
	return s.queue.Enqueue(&commitqueue.Txn{
		Txn: p.place(), TID: p.tid, Records: entries,
		Deferred: p.t.meta.Deferred, Checksummed: p.checksummed, SingleSync: p.singleSync,
	})
}

// awaitQueued is like Queue.Await for a caller that has not called enter. If the storage is closing, it
// waits for Close to process the queue.
func (s *Storage) awaitQueued(ctx context.Context, t *commitqueue.Txn) error {
	if s.enter() == nil {
		defer s.calls.Done()
		return s.queue.Await(ctx, t)
	}
	return t.Wait(ctx)
}

// spill is a temporary file for the data of a large transaction. It is unlinked, so it does not
// outlive the process.
type spill struct {
	f       *os.File
	size    int64
	section io.SectionReader // reused by copyTo, which would allocate one for each record
	once    sync.Once
	err     error
}

func newSpill(path string) (*spill, error) {
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".spill-*")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &spill{f: f}, nil
}

// add appends data and returns its offset.
func (s *spill) add(data []byte) (int64, error) {
	at := s.size
	if _, err := s.f.WriteAt(data, at); err != nil {
		return 0, err
	}
	s.size += int64(len(data))
	return at, nil
}

func (s *spill) close() error {
	s.once.Do(func() { s.err = s.f.Close() })
	return s.err
}

// Flush waits until the finished transactions are durable. It implements
// [storage.Flusher].
func (s *Storage) Flush(ctx context.Context) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	defer s.blobs.FollowDeferred(ctx)()
	if err := s.queue.LockDrained(ctx); err != nil { // empties the queue
		return err
	}
	defer s.queue.Unlock()
	if s.blobs != nil {
		s.blobs.Flushed()
	}
	err := s.writable()
	if err == nil {
		err = s.completePostponed()
	}
	if err != nil || s.sync {
		return err
	}
	if err := s.f.Sync(); err != nil {
		err = s.ioError("flush", err)
		s.queue.Fail("transaction fsync failed", err)
		return err
	}
	return nil
}
