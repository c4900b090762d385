package commitqueue

import (
	"runtime"
	"slices"
	"time"
)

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

// delayPolicy derives the commit delay from recent rounds. It is guarded by Queue.syncing.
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

// delayRound returns when the next round should start. The caller holds q.syncing.
func (q *Queue) delayRound() {
	want, most := q.delay.expect()
	reached := q.setTarget(want)
	if reached == nil {
		q.yield()
		return
	}
	timer := time.NewTimer(most)
	defer timer.Stop()
	select {
	case <-reached:
		q.delay.awaited = want
		runtime.Gosched() // goroutines that are queued on this processor would wait behind the fsync
	case <-timer.C:
		clear(q.delay.counts[:]) // the committers may have left
		q.delay.backOff()
	}
}

// setTarget returns a channel that is closed when want committers are waiting. It returns nil if
// they already are, or if some have already waited for one fsync.
func (q *Queue) setTarget(want int) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.target = batchTarget{}
	if n := q.waitingLocked(); n > 0 && n < want && q.synced == 0 {
		q.target = batchTarget{want, make(chan struct{})}
	}
	return q.target.reached
}

// signalTargetLocked wakes a delayed round if its batch is complete.
func (q *Queue) signalTargetLocked() {
	if q.target.reached != nil && q.waitingLocked() >= q.target.size {
		close(q.target.reached)
		q.target = batchTarget{}
	}
}

// waitingLocked returns the number of queued transactions that are not deferred.
func (q *Queue) waitingLocked() int { return len(q.txns) - len(q.Deferred()) }

// yield lets runnable committers queue their transactions, and returns at once if there are none.
// It does not wait for a voted transaction, which may be waiting for its client.
func (q *Queue) yield() {
	var start time.Time
	for n, idle := q.unsynced(), 0; n > 0 && idle < maxIdleYields; {
		runtime.Gosched()
		now := q.unsynced()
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
func (q *Queue) unsynced() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.txns) - q.synced
}
