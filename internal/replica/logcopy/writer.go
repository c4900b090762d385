// Package logcopy appends transactions of one storage to another, unchanged.
//
// Recovery, asynchronous replication and in-doubt resolution all write through a [Writer]. They
// differ in where the transactions come from, so choosing a source, failing over to another one
// (see recovery_sources.go) and setting deadlines are left to them.
package logcopy

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

// StepsBackHint is the advice for a log whose tids step back (see [storage.Meta.StepsBack]). A ZEO
// server serves such a log but looks transactions up by tid, so it can neither supply nor receive
// a complete copy.
const StepsBackHint = "out-of-order transaction ids, typically left by a wrong clock, can only be mirrored between files: " +
	"use the Data.fs itself as the backend (filestorage), not its ZEO server (zeoclient)"

// Writer appends transactions to a target. To save round trips, it does not wait for the finish of
// a [storage.FinishSender] until the next transaction has voted, nor for a [Streamer] at all. An
// appended transaction is therefore known to be durable only when Pending no longer counts it. A
// Writer is not safe for concurrent use.
type Writer struct {
	// Applied, if set before the first Append, receives the weight of each transaction that the target
	// has accepted. For a stream or a batch, it is called later than Append returns, and in another goroutine.
	Applied func(weight int64)
	// Serial makes Append wait for each batch that is due, so that the copy occupies only one processor.
	// It may be changed between calls.
	Serial bool

	target  storage.Storage
	flusher storage.Flusher // nil unless fsync is deferred
	stream  Stream          // nil unless Append uses it
	batcher *batcher        // nil except after NewBatchWriter
	last    storage.TID     // the latest transaction that was committed or passed to batcher

	pending int                         // appended, but not known to be durable
	wait    func(context.Context) error // waits for the finish in flight; nil if there is none
	err     error                       // of a failed wait, after which the end of the log is unknown
}

// NewWriter returns a Writer for target. If deferSync is set and target is a [storage.Flusher] or
// a [Streamer], fsync is deferred until Flush.
func NewWriter(target storage.Storage, deferSync bool) *Writer {
	w := &Writer{target: target}
	if deferSync {
		w.flusher, _ = storage.Can[storage.Flusher](target)
	}
	if streamer, ok := target.(Streamer); ok && deferSync {
		w.stream = streamer.NewStream(w.applied)
	}
	return w
}

// NewBatchWriter returns a Writer that defers fsync, and commits small transactions in the background if
// they are [BatchTxn]s. Append may then return the error of an earlier transaction. The caller must end
// with Wait or Flush, even after an error.
func NewBatchWriter(target storage.Storage) *Writer {
	w := NewWriter(target, true)
	if w.flusher != nil && w.stream == nil {
		w.batcher = newBatcher()
	}
	return w
}

func (w *Writer) applied(weight int64) {
	if w.Applied != nil {
		w.Applied(weight)
	}
}

// Append appends txn, provided that the target's log ends at last (rule V7), and returns its
// weight (see [MetaWeight]). It reports progress to the [deadline.Progress] of ctx. If txn.Records
// yields an error, the transaction is aborted and may be appended again from another source.
func (w *Writer) Append(ctx context.Context, txn *storage.Transaction, last storage.TID) (weight int64, err error) {
	if w.err != nil {
		return 0, w.err
	}
	if w.stream != nil {
		return w.send(ctx, txn, last)
	}
	staged, err := w.Stage(ctx, txn)
	if err == nil {
		err = w.Submit(ctx, staged, last, w.applied)
	}
	if err != nil {
		return 0, err
	}
	return staged.Weight(), nil
}

// Submit is like [Writer.Commit], but may leave s to a batch. It calls applied in place of Writer.Applied.
func (w *Writer) Submit(ctx context.Context, s *Staged, last storage.TID, applied func(weight int64)) error {
	if w.err == nil && w.canBatch(s, last) {
		w.last = s.TID
		w.pending++
		w.err = w.batcher.add(ctx, queued{s, last, applied}, w.Serial)
		return w.err
	}
	if err := w.Commit(ctx, s, last); err != nil {
		return err
	}
	applied(s.Weight())
	return nil
}

// Staged is a copy of a transaction that has not voted. It must be passed to [Writer.Commit], or
// aborted.
type Staged struct {
	TID  storage.TID
	txn  storage.Txn
	meta int64 // the weight without records
	size meter
}

// Weight returns the weight of the transaction; see [MetaWeight].
func (s *Staged) Weight() int64 { return s.meta + s.size.bytes.Load() }

// Abort discards the copy, even if ctx is done.
func (s *Staged) Abort(ctx context.Context) error { return s.txn.Abort(context.WithoutCancel(ctx)) }

// Stage is the first half of Append: it reads txn into a new transaction of the target. Unlike the
// other methods, it may run concurrently with any of them.
func (w *Writer) Stage(ctx context.Context, txn *storage.Transaction) (*Staged, error) {
	meta := txn.Meta
	// A wrapper that hides Flush may pass Deferred on to a storage that would then never be flushed.
	meta.Deferred = w.flusher != nil
	t, err := w.target.Begin(ctx, meta)
	if err != nil {
		return nil, copyError(txn.TID, err)
	}
	s := &Staged{TID: txn.TID, txn: t, meta: MetaWeight(meta), size: meter{progress: deadline.ProgressOf(ctx)}}
	for rec, err := range txn.Records {
		if err == nil {
			s.size.record(&rec)
			err = restore(ctx, t, &rec)
		}
		if err != nil {
			return nil, errors.Join(copyError(txn.TID, err), s.Abort(ctx))
		}
	}
	s.size.flush()
	return s, nil
}

// Commit is the second half of Append: it appends s, provided that the target's log ends at last.
func (w *Writer) Commit(ctx context.Context, s *Staged, last storage.TID) error {
	if w.err = cmp.Or(w.err, w.batcher.drain(ctx)); w.err != nil {
		return errors.Join(w.err, s.Abort(ctx))
	}
	if err := s.vote(ctx, last); err != nil {
		return err
	}
	wait, err := finish(ctx, s.txn, s.TID)
	if err != nil {
		return err
	}
	if err := w.Wait(ctx); err != nil { // for the previous transaction
		return err
	}
	w.last, w.wait = s.TID, wait
	if wait != nil || w.flusher != nil {
		w.pending++
	}
	return nil
}

// Wait waits until every appended transaction has finished. If it fails, so do all later calls.
func (w *Writer) Wait(ctx context.Context) error {
	w.err = cmp.Or(w.err, w.batcher.drain(ctx))
	if w.stream != nil && w.wait == nil && w.err == nil {
		if w.err = w.stream.Flush(ctx); w.err == nil {
			w.pending = 0
		}
	}
	if wait := w.wait; wait != nil {
		w.wait = nil
		if w.err = wait(ctx); w.err == nil && w.flusher == nil {
			w.pending--
		}
	}
	return w.err
}

// Flush waits until every appended transaction is durable. If fsync is deferred, it also syncs
// what earlier writers left unflushed.
func (w *Writer) Flush(ctx context.Context) error {
	if err := w.Wait(ctx); err != nil || w.flusher == nil {
		return err
	}
	if err := w.flusher.Flush(ctx); err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	w.pending = 0
	return nil
}

// Pending returns how many of the most recently appended transactions are not known to be durable.
func (w *Writer) Pending() int { return w.pending }

// vote votes, provided that the target's log ends at last.
func (s *Staged) vote(ctx context.Context, last storage.TID) error {
	vote, err := s.txn.Vote(ctx)
	if order, ok := errors.AsType[*storage.TIDOrderError](err); ok && order.TID == s.TID {
		err = fmt.Errorf("%w; %s", err, StepsBackHint)
	}
	if err != nil {
		return copyError(s.TID, err)
	}
	s.size.add(0, 0) // the finish gets the same allowance as the vote
	if err := checkLast(vote, last); err != nil {
		return errors.Join(copyError(s.TID, err), s.Abort(ctx))
	}
	return nil
}

// checkLast returns an error unless vote follows the transaction last (rule V7).
func checkLast(vote storage.Vote, last storage.TID) error {
	if vote.Last != last {
		return fmt.Errorf("resync target ends at %v, expected %v: another process is writing to it", vote.Last, last)
	}
	return nil
}

// restore stages rec in t. A record whose blob is lost is copied without it (rule V9).
func restore(ctx context.Context, t storage.Txn, rec *storage.Record) error {
	err := t.Restore(ctx, *rec)
	if rec.OpenBlob == nil {
		return err
	}
	if _, lost := errors.AsType[*storage.NotFoundError](err); lost {
		rec.OpenBlob = nil
		return t.Restore(ctx, *rec)
	}
	if _, ok := errors.AsType[*storage.UnsupportedError](err); ok {
		return fmt.Errorf("object %v has a blob, but this storage does not support blobs: configure a blob directory (blob-dir), "+
			"as on the other backends: %w", rec.OID, err)
	}
	return err
}

// finish finishes t. If it has only sent the request, it returns a function that awaits the reply.
func finish(ctx context.Context, t storage.Txn, tid storage.TID) (wait func(context.Context) error, err error) {
	sender, ok := t.(storage.FinishSender)
	if !ok {
		_, err := t.Finish(ctx)
		return nil, copyError(tid, err)
	}
	reply, err := sender.SendFinish(ctx)
	if err != nil {
		return nil, copyError(tid, err)
	}
	return func(ctx context.Context) error { return copyError(tid, reply(ctx)) }, nil
}

// copyError adds the transaction to err. It returns nil if err is nil.
func copyError(tid storage.TID, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("copy %v: %w", tid, err)
}
