package filestorage

import (
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// How commits share syncs.
//
// A transaction is written by Vote with status 'c', behind the last one, and is not
// synced. StartFinish, the first half of Finish, puts it into the queue and frees the
// commit lock; then it is waited for. So the
// next transaction is checked and written while this one is on its way to the disk.
// One of those who wait works the queue off in rounds, each with one sync (groupcommit.go
// says when one begins):
//
//  1. Overwrite the status of the transactions at the front of the queue.
//  2. Sync.
//  3. Those of step 1 are committed: show them to readers, in order and each as a
//     whole, and let their Finish return.
//
// The disk may write the sector with the status before one within the data of a record. So
// transactions have a checksum, their seal (internal/seal), which tells Open what is torn, see
// torn.go. Some cannot have one, or it would not do: their status waits for the round after
// the one that has synced the rest of them.
//
// Syncs that need not change the file's length take half the time on ext4, so it could be made longer in
// advance, with a header of status 'c' behind the last transaction, where ZODB stops reading. But
// whoever copies the file meanwhile, as with cp, tar or rsync --append, would get zeros where later reads
// find transactions: a backup without what was acknowledged between. A journal
// beside the file, overwritten in place, would need less time for its sync;
// but after a power failure the file alone, which is what Python and copies
// of it see, would not hold all that was acknowledged.
//
// Rules, with what depends on them:
//
//   - G1 A transaction's status is overwritten in the round that syncs the rest of it only if it has
//     a seal, and the one before it has, and no voted transaction was cut off since
//     the last sync. Any other's is overwritten after a sync that began when it and all before
//     it were written. So Open can tell what is torn: behind a sealed one anything may be,
//     unless a later one proves that it was durable; what the disk holds of one that was cut off
//     is never taken for a part of the log.
//   - G2 The disk may write the statuses of one round in any order, and so leave a
//     'c' before a finished transaction when the power fails. Open finishes such a
//     transaction, see scanner.finishes, if its seal is right. None of the round was
//     acknowledged, so any beginning of it may be what a crash leaves, but not a part
//     from the middle. Python would cut the file at the 'c', which is a beginning too.
//   - G3 All transactions of a round get the same status, so that Open knows what
//     to make of the 'c'.
//   - G4 The transactions of the queue have been decided on, but for the disk: the
//     next one's vote reads them as current (queuedAt, tail), and its Vote.Last is
//     the last of them. When a sync fails, all of them fail, and nothing can be
//     committed any more until the file is opened again: no transaction is ever
//     built on one that failed.
//   - G5 LastTID is the last transaction that is committed. It must not change while
//     a voted transaction holds the commit lock, although the queue before that is
//     worked off: so LastTID waits for the queue then, and always returns that
//     transaction's Vote.Last.
//   - G6 A finish that was started (StartFinish) is in the queue like one that waits
//     already. It is worked off by the first who waits for it or for a later one, or by
//     Close; rounds take transactions from the front only, so a durable one proves that
//     those started before it are, too.
//
// A deferred transaction (Meta.Deferred) is shown to readers when it is put into the
// queue; the queue is worked off by the next Finish that waits, by Flush, or in the
// background, see groupcommit.go. Only such a transaction is ever read with status 'c', see
// unsettled.

const (
	// maxBatch bounds how many statuses are overwritten in one round. If as many
	// transactions or more follow one with status 'c' it was finished before, and has
	// changed since, see scanner.finishes.
	maxBatch = 1024
	// maxDeferred and maxDeferredBytes bound the deferred transactions in the queue.
	maxDeferred      = 2 * maxBatch
	maxDeferredBytes = 64 << 20
)

// deferredStatus is a finished transaction whose status in the file is 'c' still.
type deferredStatus struct {
	pos    int64
	status storage.TxnStatus
}

// enqueue puts the voted transaction into the queue. The caller holds the commit
// lock. Once it is there it may be committed, whatever Finish returns. wait is the
// transaction to wait for, nil if there is none.
func (s *Storage) enqueue(p *pending) (wait *pending, err error) {
	for i := range p.records {
		p.records[i].body = payload{} // it is written
	}
	s.f.extend(p.next)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writableLocked(); err != nil {
		return nil, err // the queue before it has failed
	}
	// Not before those that it follows.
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

// publishLocked makes a transaction visible.
func (s *Storage) publishLocked(p *pending) {
	for i := range p.records {
		oid, pos := p.records[i].oid, p.records[i].pos
		s.index.Set(oid, pos)
		if s.queuedAt[oid] == pos { // else a later one of the queue changes it again
			delete(s.queuedAt, oid)
		}
	}
	s.end, s.last = p.next, p.tid
	s.unsaved++
	s.requestSaveLocked()
}

// await waits until p is through the queue and returns how that went. Whoever waits
// and finds nobody working does the work. ctx ends only the waiting.
func (s *Storage) await(ctx context.Context, p *pending) error {
	select {
	case s.syncing <- struct{}{}:
	default: // only who waits asks ctx for a channel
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

// round is one round. The caller holds syncing, and the queue is not empty.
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

// batchLocked returns how many transactions at the beginning of the queue get their
// status in this round, by rules G1 and G3.
func (s *Storage) batchLocked() int {
	n := 0
	for n < len(s.queue) && n < maxBatch && s.queue[n].status == s.queue[0].status && (n < s.synced || s.queue[n].singleSync) {
		n++
	}
	return n
}

// syncBatch writes the statuses and syncs.
func (s *Storage) syncBatch(batch []*pending) error {
	for _, p := range batch {
		if _, err := s.f.WriteAt([]byte{byte(p.status)}, p.pos+statusOffset); err != nil {
			return s.ioError("finish", err)
		}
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

// failQueue ends all transactions of the queue. What the system holds in memory and
// what is on the disk may differ now, and it may say that the next sync is fine
// although these bytes are lost. So nothing is written any more, but for an attempt
// to cut the failed transactions off: their outcome is unknown, and if the cut
// reaches the disk, the next open finds none of them.
func (s *Storage) failQueue(err error) {
	s.fail("transaction fsync failed", err) // first, so that none is added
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

// drain waits until all transactions in the queue are committed, or have failed. The
// caller holds the commit lock, so that no others come.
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
	if err := s.lockDrained(ctx); err != nil { // has emptied the queue
		return err
	}
	defer func() { <-s.commit }()
	err := s.writable()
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

// commitUnsynced finishes the voted transaction of a storage that does not sync, and
// shows it. The caller holds the commit lock.
func (s *Storage) commitUnsynced(p *pending) error {
	if _, err := s.f.WriteAt([]byte{byte(p.status)}, p.pos+statusOffset); err != nil {
		err = s.ioError("finish", err)
		s.fail("transaction finish failed", err)
		return err
	}
	s.f.extend(p.next)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publishLocked(p)
	s.tail, s.tailTID = p.next, p.tid
	return nil
}

// Deferred transactions, such as those of a recovery, are worked off in the background
// while later ones come: so reading them, writing them and syncing them go on at the same
// time. The rounds are those of groupcommit.go. Nobody waits for one of them, but whoever adds
// a transaction to a queue that is too long waits until its first ones are settled, so
// that no more than maxDeferred transactions, or maxDeferredBytes, can be lost to a
// crash, and the queue takes no more than some 100 bytes of memory for each.

const (
	// flushAfter and flushAfterBytes are how many deferred transactions, or bytes of
	// them, that are not synced yet are worth a round.
	flushAfter      = 256
	flushAfterBytes = 4 << 20
)

// scheduleFlushLocked sees to it that the queue, which ends with the deferred transaction p, is
// worked off, and returns the one that is to be waited for before another one comes;
// nil if none is. The call that it is part of has begun with enter. mu is held.
func (s *Storage) scheduleFlushLocked(p *pending) (wait *pending) {
	// It is shown, and written.
	p.records, p.byOID = nil, nil
	if !s.flushing && s.shouldFlushLocked() {
		s.flushing = true
		s.calls.Go(s.flushDeferred) // ends when the queue is empty, whoever waits
	}
	if len(s.queue) >= maxDeferred || p.next-s.queue[0].pos >= maxDeferredBytes {
		return s.queue[0]
	}
	return nil
}

// shouldFlushLocked tells whether a round has enough to do: statuses that can be
// written, or many transactions to sync.
func (s *Storage) shouldFlushLocked() bool {
	n := len(s.queue)
	return s.synced > 0 || n-s.synced >= s.flushAfter || n > s.synced && s.tail-s.queue[s.synced].pos >= flushAfterBytes
}

// flushDeferred works rounds off as long as they are worth it.
func (s *Storage) flushDeferred() {
	s.syncing <- struct{}{} // whoever has it gives it back after some syncs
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

// When a round of groupcommit.go begins. Only speed depends on it.
//
// A sync for one transaction takes as long as for many. Committers that were answered together
// and commit again at once come back one shortly after the other. If the first one began a
// sync, the others would wait for it and then for their own. So a round waits until as many are
// there as were lately, for a few syncs' time at most. One who is alone never waits. Where
// commits come as chance has it, waiting only delays them. It was in vain if they did not come, or
// if still others came during the sync: after each such time twice as many rounds do without.

const (
	// delayFactor is for how many syncs' time a round waits. With less, eight committers on a fast disk
	// and a slow processor do not all come in time. maxDelay bounds it, however slow the disk is.
	delayFactor = 5
	maxDelay    = 10 * time.Millisecond
	// maxBackoffRounds is how many rounds do not wait after one that did so in vain, at most.
	maxBackoffRounds = 1024
	// backoffResetStreak is after how many waits in a row that were of use the earlier ones are forgotten.
	backoffResetStreak = 8
)

// delayPolicy is what the last rounds tell of the committers. It is guarded by Storage.syncing.
type delayPolicy struct {
	counts [4]int           // how many waited when a sync ended
	took   [4]time.Duration // that sync
	next   int              // in both

	awaited       int // for how many this round has waited; 0 if it has not, or in vain
	skip, backoff int // rounds that do not wait: from now on, and after the last wait in vain
	streak        int // waits of use since then
}

// observe follows a sync.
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

// expect returns for how many this round waits, and how long.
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

// batchTarget is what a round waits for.
type batchTarget struct {
	size    int           // how many
	reached chan struct{} // closed when they are; nil: no round waits
}

// delayRound returns when the next round is to begin. The caller holds syncing.
func (s *Storage) delayRound() {
	want, most := s.delay.expect()
	there := s.setTarget(want)
	if there == nil {
		s.yield()
		return
	}
	timer := time.NewTimer(most)
	defer timer.Stop()
	select {
	case <-there:
		s.delay.awaited = want
	case <-timer.C:
		clear(s.delay.counts[:]) // they may be gone
		s.delay.backOff()
	}
}

// setTarget returns what is closed when want committers wait; nil if they do already, or
// if some have waited for a sync before.
func (s *Storage) setTarget(want int) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.target = batchTarget{}
	if n := s.waitingLocked(); n > 0 && n < want && s.synced == 0 {
		s.target = batchTarget{want, make(chan struct{})}
	}
	return s.target.reached
}

// signalTargetLocked follows a transaction that was put into the queue.
func (s *Storage) signalTargetLocked() {
	if s.target.reached != nil && s.waitingLocked() >= s.target.size {
		close(s.target.reached)
		s.target = batchTarget{}
	}
}

// waitingLocked returns how many transactions are in the queue, but for deferred ones.
func (s *Storage) waitingLocked() int { return len(s.queue) - len(s.deferred) }

// yield lets those who are about to put a transaction into the queue do so.
// It is over at once if there is nobody; who has voted may be waiting for a client, and
// is not waited for.
func (s *Storage) yield() {
	var start time.Time
	for n, idle := s.unsynced(), 0; n > 0 && idle < maxIdleYields; {
		runtime.Gosched() // whoever can run goes first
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
	// maxYieldTime is short beside a sync.
	maxYieldTime = 100 * time.Microsecond
)

// unsynced returns how many transactions of the queue wait for their first sync.
func (s *Storage) unsynced() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.queue) - s.synced
}
