package guard

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/storage"
)

// LoadReceiver gets the result of an asynchronous load, through either Loaded or Failed.
type LoadReceiver interface {
	// Loaded and Flush are called as those of a [storage.LoadAnswer] are, and must not block.
	Loaded(rev storage.Revision, took time.Duration)
	Flush()
	// Failed gets any error. It runs in a goroutine of its own, unless the mirror has closed.
	Failed(err error)
}

// StartedLoad is an asynchronous load in progress. Its receiver embeds it, which saves an allocation.
type StartedLoad struct {
	s      *Storage
	to     LoadReceiver
	load   request
	since  time.Time
	passed bool // the answer was forwarded, so Flush must be too; used only by the backend's callbacks

	// The links in the replica's list, oldest first, guarded by its mutex.
	next, prev *StartedLoad
	listed     bool
}

// startedLoads lists the pending loads of a replica. The goroutine that removes a load from the list
// answers it, so each is answered exactly once.
type startedLoads struct {
	mu       sync.Mutex // guards the fields below and the loads' links
	first    *StartedLoad
	last     *StartedLoad
	watchdog *pausetimer.Timer // runs while there are loads
	running  bool
	ended    bool // the replica is closed
}

// StartsLoads reports whether the backend is a [storage.LoadStarter].
func (r *Replica) StartsLoads() bool { return r.starter != nil }

// Start is like [storage.LoadStarter.StartLoad], for a backend that [Replica.StartsLoads]. The result arrives
// within Timeouts.Read.
func (l *StartedLoad) Start(s *Storage, oid storage.OID, before storage.TID, to LoadReceiver) (held storage.LoadSender, begun bool) {
	l.s = s
	l.load = request{oid: oid, tid: before}
	l.to = to
	l.since = time.Now()
	if !s.r.trackLoad(l) {
		return nil, false
	}
	held, begun = s.r.starter.StartLoad(oid, before, (*loadAnswer)(l))
	if begun || !s.r.started.take(l) { // if take fails, the watchdog has already answered
		return held, true
	}
	return nil, false
}

// trackLoad adds l to the list. It returns false if the replica is closed.
func (r *Replica) trackLoad(l *StartedLoad) bool {
	q := &r.started
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ended {
		return false
	}
	l.listed, l.prev = true, q.last
	if q.last == nil {
		q.first = l
	} else {
		q.last.next = l
	}
	q.last = l
	if !q.running {
		q.running = true
		if timeout := r.owner.Timeouts().Read; q.watchdog == nil {
			q.watchdog = pausetimer.AfterFunc(timeout, r.watchLoads)
		} else {
			q.watchdog.Reset(timeout)
		}
	}
	return true
}

// take removes l from the list. It returns false if another goroutine already has.
func (q *startedLoads) take(l *StartedLoad) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.takeLocked(l)
}

func (q *startedLoads) takeLocked(l *StartedLoad) bool {
	if !l.listed {
		return false
	}
	l.listed = false
	if l.prev == nil {
		q.first = l.next
	} else {
		l.prev.next = l.next
	}
	if l.next == nil {
		q.last = l.prev
	} else {
		l.next.prev = l.prev
	}
	l.next, l.prev = nil, nil
	return true
}

// watchLoads is the replica's watchdog, which fails overdue loads. It is rearmed only while loads
// are pending.
func (r *Replica) watchLoads() {
	timeout := r.owner.Timeouts().Read
	q := &r.started
	var late []*StartedLoad
	q.mu.Lock()
	paused := q.watchdog.Paused()
	for l := q.first; l != nil; l = l.next {
		l.since = l.since.Add(min(paused, time.Since(l.since)))
	}
	for q.first != nil && time.Since(q.first.since) >= timeout {
		l := q.first
		q.takeLocked(l)
		late = append(late, l)
	}
	if q.running = q.first != nil && !q.ended; q.running {
		q.watchdog.Reset(timeout - time.Since(q.first.since))
	}
	q.mu.Unlock()
	for _, l := range late {
		l.fail(fmt.Errorf("no answer for %v: %w", timeout, context.DeadlineExceeded))
	}
}

// end fails the pending loads of a closed replica, and rejects new ones.
func (q *startedLoads) end() {
	q.mu.Lock()
	q.ended = true
	if q.watchdog != nil {
		q.watchdog.Stop()
	}
	var left []*StartedLoad
	for q.first != nil {
		left = append(left, q.first)
		q.takeLocked(q.first)
	}
	q.mu.Unlock()
	for _, l := range left {
		l.fail(storage.ErrClosed)
	}
}

// fail handles an error in a new goroutine, because that may block.
func (l *StartedLoad) fail(err error) {
	if !l.s.r.owner.Start(func() { l.to.Failed(l.s.judgeRequest(context.Background(), OpLoad, l.load, err)) }) {
		l.to.Failed(storage.ErrClosed)
	}
}

// loadAnswer is the [storage.LoadAnswer] that the backend gets.
type loadAnswer StartedLoad

func (a *loadAnswer) Loaded(rev storage.Revision, err error) {
	l := (*StartedLoad)(a)
	switch {
	case !l.s.r.started.take(l): // already timed out or closed
	case err != nil:
		l.fail(err)
	default:
		l.passed = true
		l.to.Loaded(rev, time.Since(l.since))
	}
}

func (a *loadAnswer) Flush() {
	if a.passed {
		a.to.Flush()
	}
}
