package filestorage

import (
	"runtime"
	"slices"
	"time"
)

// When a round of group.go begins. Only speed depends on it.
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
