package filestorage

import (
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Group commit.
//
// Vote appends a transaction with status 'c' and does not fsync it. StartFinish, the first half of
// Finish, queues it and releases the commit lock, so the next transaction is checked and written
// while this one becomes durable. One of the waiting goroutines processes the queue in rounds, each
// with one fsync (delayRound decides when a round starts):
//
//   1. Overwrite the status of the transactions at the front of the queue, after syncing the blobs
//      and blob directories that deferred transactions have left (rule G9).
//   2. Fsync.
//   3. Those transactions are now committed. Publish them atomically and in order, and let their
//      Finish return.
//
// The disk may write the sector with the status before a sector with record data. Transactions
// therefore carry a checksum (package checksum), with which Open detects torn writes; see torn.go. If a
// transaction has no checksum, or rule G1 forbids relying on it, its status is written in the round
// after the one that made its data durable.
//
// Two faster designs were rejected. On ext4, an fsync that does not change the file's length takes
// half the time, so the file could be preallocated, with a 'c' header at which ZODB stops reading.
// But a concurrent copy (cp, tar, rsync --append) would read zeros where transactions appear later,
// and the backup would lack acknowledged commits. A separate journal, overwritten in place, would
// also sync faster. But after a power failure the data file, which is all that Python and backups
// see, would lack acknowledged commits.
//
// The rules:
//
//   - G1: A status is written in the round that syncs the transaction's data only if the transaction
//     and its predecessor have checksums, and no voted transaction was truncated since the last
//     fsync. Otherwise it is written after an fsync that began when the transaction and all earlier
//     ones had been written. This lets Open identify torn data: anything after a checksummed
//     transaction may be torn unless a later one proves that it was durable, and remnants of a
//     truncated transaction are never taken for part of the log.
//   - G2: The disk may write a round's statuses in any order, so a power failure can leave a 'c'
//     before a finished transaction. Open finishes such a transaction if its checksum matches; see
//     scanner.findFinished. Nothing in the round was acknowledged, so any prefix of it may survive,
//     but there must be no gap. Python truncates at the 'c', which also leaves a prefix.
//   - G3: All transactions of a round get the same status, so that Open knows what replaces the 'c'.
//   - G4: Queued transactions are decided unless the disk fails. The next vote treats them as current
//     (queuedAt, tail), and its Vote.Last is the last of them. If an fsync fails, they all fail, and
//     nothing commits until the file is reopened, so no transaction builds on a failed one.
//   - G5: LastTID is the last committed transaction. It must not change while a voted transaction
//     holds the commit lock, although the queue is still being processed. LastTID therefore waits
//     for the queue in that case, and always returns that transaction's Vote.Last.
//   - G6: A started finish is queued whether or not anything waits for it. It is completed by the
//     first goroutine that waits for it or for a later transaction, or by Close. Rounds take
//     transactions only from the front, so a durable transaction implies that all earlier ones are.
//   - G9: A status is written only after the blobs and directories of the transaction and of all earlier
//     ones are durable. Deferred transactions leave those fsyncs to the round; see deferredDirs.
//
// A deferred transaction (Meta.Deferred) is published when it is queued. It becomes durable with
// the next Finish that waits, with Flush, or in the background; see flushDeferred. Only deferred
// transactions are ever read with status 'c'; see deferredStatus.

const (
	// maxBatch bounds the number of statuses written in one round. A 'c' that is followed by this
	// many transactions or more must therefore be damage; see scanner.findFinished.
	maxBatch = 1024
	// maxDeferred and maxDeferredBytes bound the deferred transactions in the queue. A round may finish one
	// batch and sync the data of the next, and the committer must be able to continue meanwhile.
	maxDeferred      = 4 * maxBatch
	maxDeferredBytes = 64 << 20
)

// deferredStatus is the final status of a published transaction whose status in the file is still
// 'c'.
type deferredStatus struct {
	pos    int64
	status storage.TxnStatus
}

// enqueue queues the voted transaction. The caller holds the commit lock. From then on the
// transaction may commit, whatever Finish returns. The result is the transaction to wait for, or
// nil.
func (s *Storage) enqueue(p *pending) (wait *pending, err error) {
	for i := range p.records {
		p.records[i].body = payload{} // already written
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writableLocked(); err != nil {
		return nil, err // an earlier round has failed
	}
	s.blobs.Finish(p.t.blobs)
	// A deferred transaction must not become visible before its predecessors.
	p.published = p.t.meta.Deferred && s.end == s.tail
	s.queue = append(s.queue, p)
	s.tail, s.tailTID, s.checksums.last = p.next, p.tid, p.checksummed
	if !p.published {
		for i := range p.records {
			s.queuedAt[p.records[i].oid] = p.records[i].pos
		}
		s.signalTargetLocked()
		return p, nil
	}
	s.deferred = append(s.deferred, deferredStatus{p.pos, p.status})
	s.publishLocked(p)
	return s.scheduleFlushLocked(p), nil
}

// publishLocked makes a transaction visible to readers.
func (s *Storage) publishLocked(p *pending) {
	for i := range p.records {
		oid, pos := p.records[i].oid, p.records[i].pos
		s.index.Set(oid, pos)
		if s.queuedAt[oid] == pos { // otherwise a later queued transaction changes it again
			delete(s.queuedAt, oid)
		}
	}
	s.end, s.last = p.next, p.tid
	s.addSeekPointLocked(p)
	s.unsaved++
	s.requestSaveLocked()
}

// await waits until p has left the queue and returns its outcome. If no other goroutine is running
// rounds, the caller runs them. ctx cancels only the wait.
func (s *Storage) await(ctx context.Context, p *pending) error {
	select {
	case s.syncing <- struct{}{}:
	default: // ctx.Done may allocate, so avoid it on the fast path
		select {
		case <-p.done:
			return p.err
		case s.syncing <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	defer func() { <-s.syncing }()
	for {
		select {
		case <-p.done:
			return p.err
		default:
			s.round()
		}
	}
}

// round runs one group commit round. The caller holds s.syncing, and the queue is not empty.
func (s *Storage) round() {
	s.delayRound()
	began := time.Now()
	s.mu.RLock()
	batch, n, truncations := s.queue[:s.batchLocked()], len(s.queue), s.checksums.truncations
	s.mu.RUnlock()
	if err := s.syncBatch(batch); err != nil {
		s.failQueue(err)
		return
	}
	s.mu.Lock()
	s.contended = s.voted != nil || len(s.queue) > n
	s.delay.observe(s.waitingLocked(), time.Since(began))
	for _, p := range batch {
		if p.published {
			s.deferred = s.deferred[1:]
		} else {
			s.publishLocked(p)
		}
		s.checksums.durableEnd = p.next
	}
	s.queue = s.queue[len(batch):]
	s.synced = n - len(batch)
	s.checksums.synced = truncations
	s.mu.Unlock()
	for _, p := range batch {
		close(p.done)
	}
}

// batchLocked returns the number of transactions at the front of the queue that get their status in
// this round (rules G1 and G3).
func (s *Storage) batchLocked() int {
	n := 0
	for n < len(s.queue) && n < maxBatch && s.queue[n].status == s.queue[0].status && (n < s.synced || s.queue[n].singleSync) {
		n++
	}
	return n
}

// syncBatch writes the statuses of batch and fsyncs the file.
func (s *Storage) syncBatch(batch []*pending) error {
	if err := s.blobs.SyncDeferred(); err != nil { // rule G9
		return s.ioError("finish: fsync blobs", err)
	}
	if err := s.writeStatuses(batch); err != nil {
		return s.ioError("finish", err)
	}
	sync := s.f.Sync
	if s.contended {
		sync = s.f.syncAsync
	}
	if err := sync(); err != nil {
		return s.ioError("finish: fsync", err)
	}
	return nil
}

// failQueue fails all queued transactions and makes the storage read-only. The page cache and the
// disk may now differ, and a later fsync may succeed although these bytes are lost. The only
// further write is an attempt to truncate the failed transactions. Their outcome is unknown: if the
// truncation reaches the disk, the next open does not find them.
func (s *Storage) failQueue(err error) {
	s.fail("transaction fsync failed", err) // first, so that nothing more is queued
	s.mu.Lock()
	failed := s.queue
	s.queue, s.synced = nil, 0
	clear(s.queuedAt)
	s.tail, s.tailTID = s.end, s.last
	end := s.end
	s.mu.Unlock()
	if cut := s.f.Truncate(end); cut != nil {
		s.log.Warn("failed to truncate failed transactions", "backend", s.path, "offset", end, "err", cut)
	}
	for _, p := range failed {
		p.err = err
		close(p.done)
	}
}

// drain waits until all queued transactions have committed or failed. The caller holds the commit
// lock, so none are added.
func (s *Storage) drain(ctx context.Context) error {
	s.mu.RLock()
	var last *pending
	if n := len(s.queue); n > 0 {
		last = s.queue[n-1]
	}
	s.mu.RUnlock()
	if last == nil {
		return nil
	}
	return s.await(ctx, last)
}

// Flush waits until the finished transactions are durable. It implements
// [storage.Flusher].
func (s *Storage) Flush(ctx context.Context) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	if err := s.lockDrained(ctx); err != nil { // empties the queue
		return err
	}
	defer func() { <-s.commit }()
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
		s.fail("transaction fsync failed", err)
		return err
	}
	return nil
}

// commitUnsynced finishes and publishes the voted transaction of a NoSync storage. The caller holds
// the commit lock.
func (s *Storage) commitUnsynced(p *pending) error {
	if err := s.writeStatus(p.pos, p.status); err != nil {
		err = s.ioError("finish", err)
		s.fail("transaction finish failed", err)
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishLocked(p)
	s.tail, s.tailTID = p.next, p.tid
	return nil
}

// Deferred transactions, such as those of a recovery, are flushed in the background, so that
// reading, writing and syncing overlap. Their committer waits only if the queue is too long, until
// its front is durable. A crash therefore loses at most maxDeferred transactions or
// maxDeferredBytes and one batch, and the queue needs only a few hundred bytes per transaction.

const (
	// flushAfter and flushAfterBytes are the number and size of unsynced deferred transactions that
	// start a background round.
	flushAfter      = 256
	flushAfterBytes = 4 << 20
)

// scheduleFlushLocked starts a background flush if one is due after the deferred transaction p was
// queued. It returns the transaction that the committer must wait for, or nil. The caller has
// called enter.
func (s *Storage) scheduleFlushLocked(p *pending) (wait *pending) {
	// The transaction is written and published, so its records are no longer needed.
	p.records, p.byOID = nil, nil
	if !s.flushing && s.shouldFlushLocked() {
		s.flushing = true
		s.calls.Go(s.flushDeferred) // returns when no round is due
	}
	if s.blobs.Backlog() >= maxBlobBytes {
		return p
	}
	if len(s.queue) >= maxDeferred || p.next-s.queue[0].pos >= maxDeferredBytes {
		return s.queue[0]
	}
	return nil
}

// shouldFlushLocked reports whether a background round is due, because statuses can be written or
// enough transactions or blobs are unsynced.
func (s *Storage) shouldFlushLocked() bool {
	n := len(s.queue)
	return s.synced > 0 || n-s.synced >= s.flushAfter || n > s.synced &&
		(s.tail-s.queue[s.synced].pos >= flushAfterBytes || s.blobs.Backlog() >= flushAfterBlobBytes)
}

// flushDeferred runs rounds for as long as they are due.
func (s *Storage) flushDeferred() {
	s.syncing <- struct{}{} // the holder releases it after a few fsyncs
	defer func() { <-s.syncing }()
	for {
		s.mu.Lock()
		if s.flushing = s.shouldFlushLocked(); !s.flushing {
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
		s.round()
	}
}

// The commit delay affects only performance.
//
// An fsync takes as long for one transaction as for many. Committers that were acknowledged
// together tend to return in quick succession. If the first started an fsync at once, the others
// would wait for it and then for their own. A round therefore waits until as many committers are
// queued as in recent rounds, for at most a few fsync durations. A lone committer never waits. If
// commits arrive at random, waiting only adds latency. A wait counts as wasted if the committers
// did not arrive, or if more arrived during the fsync. Each wasted wait doubles the number of
// following rounds that do not wait.

const (
	// delayFactor is the longest delay as a multiple of the fsync duration. With a smaller factor,
	// eight committers on a fast disk and a slow processor do not all arrive in time. maxDelay
	// bounds the delay on slow disks.
	delayFactor = 5
	maxDelay    = 10 * time.Millisecond
	// maxBackoffRounds bounds the number of rounds that skip the delay after a wasted wait.
	maxBackoffRounds = 1024
	// backoffResetStreak is the number of consecutive useful waits that resets the backoff.
	backoffResetStreak = 8
)

// delayPolicy derives the commit delay from recent rounds. It is guarded by Storage.syncing.
type delayPolicy struct {
	counts [4]int           // committers that were waiting when each fsync ended
	took   [4]time.Duration // duration of each fsync
	next   int              // next index in counts and took

	awaited       int // committers that this round waited for successfully, or 0
	skip, backoff int // rounds left that skip the delay, and their initial number
	streak        int // useful waits since the last wasted one
}

// observe records the result of an fsync.
func (r *delayPolicy) observe(waiting int, took time.Duration) {
	r.counts[r.next], r.took[r.next] = waiting, took
	r.next = (r.next + 1) % len(r.counts)
	switch {
	case r.awaited == 0:
	case waiting > r.awaited:
		r.backOff()
	default:
		if r.streak++; r.streak >= backoffResetStreak {
			r.backoff = 0
		}
	}
	r.awaited = 0
}

// expect returns the number of committers that this round waits for, and the longest delay.
func (r *delayPolicy) expect() (int, time.Duration) {
	if r.skip > 0 {
		r.skip--
		return 0, 0
	}
	var sum time.Duration
	for _, d := range r.took {
		sum += d
	}
	return slices.Max(r.counts[:]), min(delayFactor*sum/time.Duration(len(r.took)), maxDelay)
}

func (r *delayPolicy) backOff() {
	r.backoff = min(2*r.backoff+1, maxBackoffRounds)
	r.skip, r.streak = r.backoff, 0
}

// batchTarget is the batch size that a delayed round waits for.
type batchTarget struct {
	size    int
	reached chan struct{} // closed when size is reached; nil if no round waits
}

// delayRound returns when the next round should start. The caller holds s.syncing.
func (s *Storage) delayRound() {
	want, most := s.delay.expect()
	reached := s.setTarget(want)
	if reached == nil {
		s.yield()
		return
	}
	timer := time.NewTimer(most)
	defer timer.Stop()
	select {
	case <-reached:
		s.delay.awaited = want
		runtime.Gosched() // goroutines that are queued on this processor would wait behind the fsync
	case <-timer.C:
		clear(s.delay.counts[:]) // the committers may have left
		s.delay.backOff()
	}
}

// setTarget returns a channel that is closed when want committers are waiting. It returns nil if
// they already are, or if some have already waited for one fsync.
func (s *Storage) setTarget(want int) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.target = batchTarget{}
	if n := s.waitingLocked(); n > 0 && n < want && s.synced == 0 {
		s.target = batchTarget{want, make(chan struct{})}
	}
	return s.target.reached
}

// signalTargetLocked wakes a delayed round if its batch is complete.
func (s *Storage) signalTargetLocked() {
	if s.target.reached != nil && s.waitingLocked() >= s.target.size {
		close(s.target.reached)
		s.target = batchTarget{}
	}
}

// waitingLocked returns the number of queued transactions that are not deferred.
func (s *Storage) waitingLocked() int { return len(s.queue) - len(s.deferred) }

// yield lets runnable committers queue their transactions, and returns at once if there are none.
// It does not wait for a voted transaction, which may be waiting for its client.
func (s *Storage) yield() {
	var start time.Time
	for n, idle := s.unsynced(), 0; n > 0 && idle < maxIdleYields; {
		runtime.Gosched()
		now := s.unsynced()
		if now <= n {
			idle++
			continue
		}
		n, idle = now, 0
		if start.IsZero() {
			start = time.Now()
		} else if time.Since(start) > maxYieldTime {
			return
		}
	}
}

const (
	maxIdleYields = 8
	// maxYieldTime is short compared with an fsync.
	maxYieldTime = 100 * time.Microsecond
)

// unsynced returns the number of queued transactions that wait for their first fsync.
func (s *Storage) unsynced() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.queue) - s.synced
}
