package commitqueue

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
)

// MaxBatch bounds the number of statuses written in one round. A 'c' that is followed by this many
// transactions or more must therefore be damage.
const MaxBatch = 1024

// Enqueue finishes the voted transaction t, which may commit from then on, whatever is returned. The
// caller holds the commit lock. The result is the transaction to pass to Await, or nil.
func (q *Queue) Enqueue(t *Txn) (wait *Txn, err error) {
	if !q.cfg.Sync {
		return nil, q.commitUnsynced(t)
	}
	t.done = make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	if err := q.Err(); err != nil {
		return nil, err // an earlier round has failed
	}
	// A deferred transaction must not become visible before its predecessors.
	t.published = t.Deferred && q.published == q.tail.Position
	q.txns = append(q.txns, t)
	q.tail.Position, q.tail.Checksummed = Position{t.End, t.TID}, t.Checksummed
	if t.published {
		return q.deferLocked(t), nil
	}
	for _, r := range t.Records {
		q.queuedAt[r.OID] = r.Pos
	}
	q.signalTargetLocked()
	return t, nil
}

func (q *Queue) commitUnsynced(t *Txn) error {
	if err := q.file.Finish([]logfile.Txn{t.Txn}, false); err != nil {
		err = q.cfg.Describe("finish", err)
		q.Fail("transaction finish failed", err)
		return err
	}
	q.file.Commit(t.End, t.TID)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.publishLocked([]*Txn{t})
	q.tail.Position = q.published
	return nil
}

func (q *Queue) publishLocked(txns []*Txn) {
	q.cfg.Publish(txns)
	for _, t := range txns {
		q.published = Position{t.End, t.TID}
		if len(q.queuedAt) == 0 {
			continue
		}
		for _, r := range t.Records {
			if q.queuedAt[r.OID] == r.Pos { // otherwise a later queued transaction changes it again
				delete(q.queuedAt, r.OID)
			}
		}
	}
}

// Await waits until t has left the queue, and returns nil if it is durable. If no other goroutine is
// running rounds, the caller runs them. ctx cancels only the wait.
func (q *Queue) Await(ctx context.Context, t *Txn) error {
	select {
	case q.syncing <- struct{}{}:
	default: // ctx.Done may allocate, so avoid it on the fast path
		select {
		case <-t.done:
			return t.err
		case q.syncing <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-q.syncing }()
	for {
		select {
		case <-t.done:
			return t.err
		default:
			q.round()
		}
	}
}

// Wait is like [Queue.Await], but leaves the rounds to another goroutine or to [Queue.Close].
func (t *Txn) Wait(ctx context.Context) error {
	select {
	case <-t.done:
		return t.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// round runs one group commit round. The caller holds q.syncing, and the queue is not empty.
func (q *Queue) round() {
	q.delayRound()
	began := time.Now()
	q.mu.Lock()
	batch, n, rollbacks := q.txns[:q.batchLocked()], len(q.txns), q.tail.rollbacks
	q.mu.Unlock()
	if err := q.syncBatch(batch); err != nil {
		q.failQueued(err)
		return
	}
	q.mu.Lock()
	q.contended = q.voted || len(q.txns) > n
	q.delay.observe(q.waitingLocked(), time.Since(began))
	if len(batch) > 0 {
		last := batch[len(batch)-1]
		q.file.Commit(last.End, last.TID)
		q.tail.DurableEnd = last.End
	}
	published := min(len(q.Deferred()), len(batch)) // they are at the front
	if published > 0 {
		q.deferred.Store(new(q.Deferred()[published:]))
	}
	if published < len(batch) {
		q.publishLocked(batch[published:])
	}
	q.txns, q.synced, q.tail.syncedRollbacks = q.txns[len(batch):], n-len(batch), rollbacks
	q.mu.Unlock()
	for _, t := range batch {
		close(t.done)
	}
}

// batchLocked returns the number of transactions at the front of the queue that get their status in
// this round (rules G1 and G3).
func (q *Queue) batchLocked() int {
	for n, t := range q.txns {
		ready := n < q.synced || t.SingleSync
		if !ready || n == MaxBatch || t.Status != q.txns[0].Status {
			return n
		}
	}
	return len(q.txns)
}

// syncBatch writes the statuses of batch and fsyncs the file.
func (q *Queue) syncBatch(batch []*Txn) error {
	if err := q.cfg.SyncBlobs(); err != nil { // rule G9
		return q.cfg.Describe("finish: fsync blobs", err)
	}
	if err := q.writeStatuses(batch); err != nil {
		return q.cfg.Describe("finish", err)
	}
	if len(batch) > 0 && !batch[0].Deferred { // a resync is no client
		q.file.Turns.NoteClient()
	}
	fsync := q.file.Sync
	if q.contended {
		fsync = q.file.SyncAsync
	}
	if err := fsync(); err != nil {
		return q.cfg.Describe("finish: fsync", err)
	}
	return nil
}

// The data of a copied transaction is often on disk before its status is written: it is packed (rule
// G1), or the sync of its blobs has covered it (rule G9). Single statuses would then dirty scattered
// pages, at one disk request per transaction. A run of small deferred transactions is therefore rewritten
// as a whole (rule N3). Only the statuses change, so a torn write has the outcomes of rule G2.
const (
	minStatusRun = 8
	maxRewritten = 32 << 10 // the size of a transaction from which a seek is cheaper
)

// writeStatuses writes the statuses of a round's transactions.
func (q *Queue) writeStatuses(batch []*Txn) error {
	q.run = q.run[:0]
	for i, t := range batch {
		q.run = append(q.run, t.Txn)
		rewritable := t.published && t.Checksummed && t.End-t.Pos <= maxRewritten
		if rewritable && i+1 < len(batch) && t.End-q.run[0].Pos < logfile.MaxRun {
			continue
		}
		if err := q.file.Finish(q.run, len(q.run) >= minStatusRun); err != nil {
			return err
		}
		q.run = q.run[:0]
	}
	return nil
}

// failQueued fails all queued transactions, and the queue. The page cache and the disk may now differ,
// and a later fsync may succeed although these bytes are lost. The only further write is an attempt to
// truncate the failed transactions. Their outcome is unknown: if the truncation reaches the disk, the
// next open does not find them.
func (q *Queue) failQueued(err error) {
	q.Fail("transaction fsync failed", err) // first, so that nothing more is queued
	q.mu.Lock()
	failed, end := q.txns, q.published.End
	q.txns, q.synced, q.tail.Position = nil, 0, q.published
	clear(q.queuedAt)
	q.mu.Unlock()
	if cut := q.file.Truncate(end); cut != nil {
		q.cfg.Log.Warn("failed to truncate failed transactions", "backend", q.cfg.Name, "offset", end, "err", cut)
	}
	for _, t := range failed {
		t.err = err
		close(t.done)
	}
}
