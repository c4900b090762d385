package commitqueue

import (
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
)

// Deferred transactions, such as those of a recovery, are flushed in the background, so that
// reading, writing and syncing overlap. Their committer waits only if the queue is too long, until
// its front is durable. A crash therefore loses at most MaxDeferred transactions or
// maxDeferredBytes and one batch, and the queue needs only a few hundred bytes per transaction.
const (
	// MaxDeferred and maxDeferredBytes bound the deferred transactions in the queue. A round may finish one
	// batch and sync the data of the next, and the committer must be able to continue meanwhile.
	MaxDeferred      = 4 * MaxBatch
	maxDeferredBytes = 64 << 20
	// flushAfter and flushAfterBytes are the number and size of unsynced deferred transactions that
	// start a background round.
	flushAfter      = 256
	flushAfterBytes = 4 << 20
	// flushAfterBlobBytes of waiting blobs start a background round, and at maxBlobBytes their committer
	// waits for it.
	flushAfterBlobBytes = 16 << 20
	maxBlobBytes        = 64 << 20
)

// Deferred returns the published transactions whose status in the file may still be 'c', in order. It
// takes no lock, and lists a transaction before it is published.
func (q *Queue) Deferred() []logfile.Txn { return *q.deferred.Load() }

// SetFlushAfter changes the number of deferred transactions that starts a round, for tests.
func (q *Queue) SetFlushAfter(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.flushAfter = n
}

// deferLocked publishes t, which was just queued, and starts a background flush if one is due. It
// returns the transaction that the committer must wait for, or nil.
func (q *Queue) deferLocked(t *Txn) (wait *Txn) {
	q.deferred.Store(new(append(q.Deferred(), t.Txn)))
	q.publishLocked(q.txns[len(q.txns)-1:])
	t.Records = nil
	if !q.flushing && q.shouldFlushLocked() {
		q.flushing = true
		q.flusher.Go(q.flushDeferred) // returns when no round is due
	}
	if q.cfg.UnsyncedBlobs() >= maxBlobBytes {
		return t
	}
	if len(q.txns) >= MaxDeferred || t.End-q.txns[0].Pos >= maxDeferredBytes {
		return q.txns[0]
	}
	return nil
}

// Pace returns the transaction to wait for before n more are written, or nil. An fsync also covers the
// transactions beyond its round, whose statuses then make the disk write their pages again. So no more
// are written during a round than the next can finish, unless they need two writes in any case.
func (q *Queue) Pace(n int) *Txn {
	txns := q.Queued()
	writtenOnce := len(txns) > 0 && txns[0].SingleSync && q.cfg.UnsyncedBlobs() == 0
	if writtenOnce && len(txns)+n > 2*MaxBatch {
		return txns[0]
	}
	return nil
}

// shouldFlushLocked reports whether a background round is due, because statuses can be written or
// enough transactions or blobs are unsynced.
func (q *Queue) shouldFlushLocked() bool {
	if len(q.txns) == 0 {
		return false
	}
	large := q.tail.End-q.txns[0].Pos >= flushAfterBytes || q.cfg.UnsyncedBlobs() >= flushAfterBlobBytes
	return q.synced > 0 || len(q.txns) >= q.flushAfter || large
}

// flushDeferred runs rounds for as long as they are due.
func (q *Queue) flushDeferred() {
	q.syncing <- struct{}{} // the holder releases it after a few fsyncs
	defer func() { <-q.syncing }()
	for {
		q.mu.Lock()
		if q.flushing = q.shouldFlushLocked(); !q.flushing {
			q.mu.Unlock()
			return
		}
		q.mu.Unlock()
		q.round()
	}
}
