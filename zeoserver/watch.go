package zeoserver

import (
	"sync"
	"sync/atomic"
	"time"
)

// The watchdog looks every minStallTick after somebody was late, and more and more seldom, down
// to every maxStallTick, while all are quick: each look wakes threads, which get in the way of
// clients on this machine. Who is at the same thing at two looks is late.
//
// While a load keeps a processor busy without a system call that Go's scheduler is told of,
// see netio, the others may wait for this timer to have the network looked at. Go's own
// monitor does so after 10 ms.
const (
	minStallTick = 2 * time.Millisecond
	maxStallTick = 8 * time.Millisecond
)

// readerWatch is how the watchdog sees that a reader is late.
type readerWatch struct {
	seq     atomic.Uint64 // goes up when the reader begins what may take long, to an odd number, and when it ends it
	stalled atomic.Uint64 // the turn that takes too long
	timer   *time.Timer   // runs conn.look at once, when the watchdog says so

	// Guarded by the watchdog's mu.
	index int    // in watched
	seen  uint64 // turn at the last look
}

// leave ends a turn. False means that another goroutine reads now.
func (w *readerWatch) leave(seq uint64) bool { return w.seq.CompareAndSwap(seq, seq+1) }

// watchdog is that of all readers of a storage: one timer, however many they are.
type watchdog struct {
	awake atomic.Bool // the timer runs

	mu      sync.Mutex // guards the fields below
	watched []*readerWatch
	timer   *time.Timer
	tick    time.Duration
}

func (d *watchdog) add(w *readerWatch) {
	d.mu.Lock()
	defer d.mu.Unlock()
	w.index = len(d.watched)
	d.watched = append(d.watched, w)
}

// remove ends what add began. After it the timer of w is left alone.
func (d *watchdog) remove(w *readerWatch) {
	d.mu.Lock()
	defer d.mu.Unlock()
	last := len(d.watched) - 1
	d.watched[w.index] = d.watched[last]
	d.watched[w.index].index = w.index
	d.watched[last] = nil
	d.watched = d.watched[:last]
}

// enter is called by a reader before what may take long.
func (d *watchdog) enter(w *readerWatch) (seq uint64) {
	seq = w.seq.Add(1)
	if !d.awake.Load() {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.wakeLocked()
	}
	return seq
}

func (d *watchdog) wakeLocked() {
	if d.awake.Swap(true) {
		return
	}
	if d.timer == nil {
		d.tick = minStallTick
		d.timer = time.AfterFunc(d.tick, d.tickFunc)
		return
	}
	d.timer.Reset(d.tick)
}

// tickFunc rests when it has seen nothing new.
func (d *watchdog) tickFunc() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.scanLocked() {
		d.timer.Reset(d.tick)
		return
	}
	d.awake.Store(false)
	if d.scanLocked() { // somebody has begun just before that
		d.wakeLocked()
	}
}

// scanLocked tells whether a reader has gone on since the last look.
func (d *watchdog) scanLocked() (moved bool) {
	late := false
	for _, w := range d.watched {
		seq := w.seq.Load()
		if seq != w.seen {
			w.seen, moved = seq, true
		} else if seq%2 == 1 {
			late = true
			w.stalled.Store(seq)
			w.timer.Reset(0)
		}
	}
	if late {
		d.tick = minStallTick
	} else if moved {
		d.tick = min(2*d.tick, maxStallTick)
	}
	return moved
}
