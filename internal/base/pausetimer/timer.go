// Package pausetimer provides timeouts that do not count time in which the process did not
// run, as during a VM snapshot or after SIGSTOP. An ordinary timer fires as soon as such a
// process resumes, before the awaited answer has had a chance to arrive.
//
// A timeout runs as eight consecutive slices, and each slice counts for its nominal length
// however late it ends. A pause of any length therefore uses up at most an eighth of it.
package pausetimer

import (
	"sync"
	"time"
)

const slicesPerTimeout = 8

// Timer is like [time.Timer], but counts only time in which the process runs.
type Timer struct {
	// C receives a value when a timer from [NewTimer] fires.
	C <-chan struct{}

	c chan struct{} // C; nil for AfterFunc
	f func()

	mu     sync.Mutex // guards the fields below
	tick   *time.Timer
	active bool
	slice  time.Duration
	due    time.Time     // the end of the current slice
	left   time.Duration // after the current slice
	paused time.Duration
}

// NewTimer returns a timer that sends on its channel after d.
func NewTimer(d time.Duration) *Timer {
	c := make(chan struct{}, 1)
	t := &Timer{C: c, c: c}
	t.Reset(d)
	return t
}

// AfterFunc returns a timer that calls f in its own goroutine after d.
func AfterFunc(d time.Duration, f func()) *Timer {
	t := &Timer{f: f}
	t.Reset(d)
	return t
}

// Reset restarts the timer with duration d. C holds no stale value afterwards.
func (t *Timer) Reset(d time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drainLocked()
	t.active = true
	t.slice = d/slicesPerTimeout + 1
	t.left = max(d, 0)
	t.paused = 0
	t.nextSliceLocked(time.Now())
}

// Stop stops the timer and reports whether it had not fired yet. C holds no stale value
// afterwards.
func (t *Timer) Stop() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.drainLocked()
	t.tick.Stop()
	active := t.active
	t.active = false
	return active
}

// Paused returns how much time the timer has left uncounted since it was last started.
// Callers that keep timestamps of their own add it to them.
func (t *Timer) Paused() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.paused
}

// deadline returns when the timer fires if the process is not paused again.
func (t *Timer) deadline() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	if now := time.Now(); t.active && now.After(t.due) {
		return now.Add(t.left)
	}
	return t.due.Add(t.left)
}

func (t *Timer) drainLocked() {
	select {
	case <-t.c:
	default:
	}
}

func (t *Timer) nextSliceLocked(now time.Time) {
	d := min(max(t.slice, 1), t.left)
	t.due, t.left = now.Add(d), t.left-d
	if t.tick == nil {
		t.tick = time.AfterFunc(d, t.sliceEnded)
	} else {
		t.tick.Reset(d)
	}
}

func (t *Timer) sliceEnded() {
	if t.advance() && t.f != nil {
		t.f()
	}
}

// advance starts the next slice, or reports that the last one has ended.
func (t *Timer) advance() (fired bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if !t.active || now.Before(t.due) { // a tick from before Stop or Reset
		return false
	}
	t.paused += now.Sub(t.due)
	if t.left > 0 {
		t.nextSliceLocked(now)
		return false
	}
	t.active = false
	if t.c != nil {
		t.c <- struct{}{} // Reset has drained it
	}
	return true
}
