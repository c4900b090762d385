package zeoserver

import (
	"bufio"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/netio"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// How calls are read.
//
// One goroutine of a connection is its reader. It runs loads itself, and writes their
// replies, all at once, when no other call is in its buffer: waking another goroutine
// costs more than a load from a file. But a load may take long, and so may a write to
// a client that does not read, and neither may hold up the calls behind it: votes,
// pings, loads of other objects. So a watchdog, see reader.go, looks at the readers while they
// are busy, and when it sees one at the same thing twice, another goroutine goes on reading.
// The late one ends with what it is at: a reply needs no reader.
//
// A storage that can begin a load and answer later, a storage.LoadStarter, is asked to:
// then nobody waits, see load.go. Nobody watches it, as it does not wait.
//
// From another storage that takes a while for each load, because it is far away, say, several
// objects are loaded at the same time, each in a goroutine of its own, for a number of
// loads; then the reader tries again. One slow load proves nothing: where clients share the
// processors with the server, one of a hundred waits for a processor, and goroutines would
// make many more wait. Nor do they help a client that asks for one object after the other.

const (
	// slowLoad is a load that takes some times what waking a goroutine costs. When those
	// that come one after the other have taken slowLoadTotal, the next ones run beside the
	// reader: minConcurrentRun, twice as many each time that the try after them is slow, too, and
	// at most maxConcurrentRun.
	slowLoad         = 100 * time.Microsecond
	slowLoadTotal    = time.Millisecond
	minConcurrentRun = 32
	maxConcurrentRun = 4096
	// maxSoloLoads is how many may run beside the reader, one after the other, without another
	// load under way.
	maxSoloLoads = 3
)

// errHandedOver ends a reader that was late: another one goes on.
var errHandedOver = errors.New("another goroutine reads")

// reader is what belongs to the reader, and is handed over with the reading.
type reader struct {
	in             *bufio.Reader
	frames         *zeowire.FrameReader
	decoder        zeowire.Decoder
	registered     bool
	slowFor        time.Duration        // what the last loads took, if all of them were slow
	concurrentLeft int                  // how many of the next loads run beside the reader
	concurrentRun  int                  // how many these were at the last slow load, 0 after a quick one
	soloLoads      int                  // how many of them had no other load beside them
	unsent         bool                 // replies are in the outbox that the writer was not told of
	held           []storage.LoadSender // of loads that were begun and are to be sent
	memory         memoryShare          // of the last message, if it was large
}

// hold has the load sent with those that are read after it.
func (r *reader) hold(held storage.LoadSender) {
	if held != nil && !slices.Contains(r.held, held) {
		r.held = append(r.held, held)
	}
}

// sendHeld sends the loads that are held back.
func (r *reader) sendHeld() {
	for len(r.held) > 0 {
		n := len(r.held) - 1
		held := r.held[n]
		r.held[n] = nil
		r.held = r.held[:n] // first, as it may panic
		held.SendLoads()
	}
}

// observeLoad learns from a load how long they take.
func (r *reader) observeLoad(d time.Duration) {
	if d <= slowLoad {
		r.slowFor, r.concurrentRun = 0, 0
		return
	}
	r.slowFor += d
	if r.slowFor > slowLoadTotal || r.concurrentRun > 0 {
		r.goConcurrent()
	}
}

// goConcurrent has the next loads run beside the reader.
func (r *reader) goConcurrent() {
	r.concurrentRun = min(max(2*r.concurrentRun, minConcurrentRun), maxConcurrentRun)
	r.concurrentLeft = r.concurrentRun
}

// onStall is called when the watchdog has found the reader late.
func (c *conn) onStall() {
	if c.watch.leave(c.watch.stalled.Load()) {
		c.handOver()
	}
}

// handOver starts another reader. The late one is in the group or is serve itself, which
// waits for the end of the last one.
func (c *conn) handOver() {
	c.r.goConcurrent()
	c.wakeWriter()
	c.group.Go(func() {
		if err := c.readCalls(); !errors.Is(err, errHandedOver) {
			c.endReading(err)
			close(c.readerDone)
		}
	})
}

// readCalls reads calls until the connection ends, or another goroutine reads.
func (c *conn) readCalls() (err error) {
	defer func() {
		if p := recover(); p != nil {
			c.logger().Error("bug: method panicked", "reason", fmt.Sprint(p), "stack", string(debug.Stack()))
			err = errors.New("method failed")
		}
		if !errors.Is(err, errHandedOver) {
			if c.r.registered {
				c.store.watchdog.remove(&c.watch)
			}
			defer c.recoverPanic(zeowire.LoadBefore)
			c.r.sendHeld()
		}
	}()
	for {
		if (c.r.unsent || len(c.r.held) > 0) && !zeowire.FrameBuffered(c.r.in) {
			c.r.sendHeld()
			if c.r.unsent {
				if err := c.flush(); err != nil {
					return err
				}
			}
		}
		if c.r.memory.held > 0 {
			if err := c.releaseLarge(); err != nil {
				return err
			}
		}
		body, err := c.r.frames.Next()
		if tooLong, ok := errors.AsType[*zeowire.FrameError](err); ok && c.r.registered {
			if err := c.rejectOversized(tooLong); err != nil {
				return err
			}
			continue
		}
		if err != nil {
			return err
		}
		m, err := c.r.decoder.Message(body)
		if err != nil {
			return err
		}
		if c.r.decoder.Encoding != c.encoding {
			c.detectPython2(m.Python2())
		}
		if n := c.r.decoder.Size(); n > unaccountedBytes {
			c.srv.memory.add(&c.r.memory, int64(n))
		}
		if n, ok := m.ID.Int(); ok && n == zeowire.KeepAliveID {
			continue
		}
		if m.Name != zeowire.LoadBefore { // other calls may wait
			c.r.sendHeld()
			if c.r.unsent {
				c.wakeWriter()
			}
			c.out.awaitReplies()
		}
		if err := c.dispatch(m); err != nil {
			return err
		}
		if !c.r.registered && c.store != nil {
			c.r.registered = true
			c.store.watchdog.add(&c.watch)
			if c.r.in.Buffered() == 0 { // else it goes on as it is
				c.r.in.Reset(netio.Reader(c.nc))
			}
			c.r.frames.SetLimit(c.srv.cfg.MaxFrameBytes)
			c.r.frames.OnLarge(c.receiveLarge)
			c.r.decoder = zeowire.Decoder{Encoding: c.encoding, MaxBytes: c.srv.cfg.MaxFrameBytes}
			if err := c.nc.SetReadDeadline(time.Time{}); err != nil {
				return err
			}
		}
	}
}

// detectPython2 is for the first message, which tells whether the client is one of Python 2.
func (c *conn) detectPython2(python2 bool) {
	if python2 {
		c.encoding = zeowire.Pickle2
		c.out.setEncoding(zeowire.Pickle2)
	}
	c.r.decoder.Encoding = c.encoding
}

// receiveLarge is called while a large message is read: it waits for the memory, and bounds
// the time in which the next part of it comes.
func (c *conn) receiveLarge(size int64) error {
	if err := c.srv.memory.grow(c.ctx, &c.r.memory, size); err != nil {
		return err
	}
	return c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.WriteTimeout))
}

// maxRetainedFrame is the largest buffer of a message that is kept for the next one.
const maxRetainedFrame = 1 << 20

// releaseLarge gives back what the last message took, when it is done with.
func (c *conn) releaseLarge() error {
	limit := maxRetainedFrame
	if c.srv.memory.exhausted() {
		limit = unaccountedBytes
	}
	c.r.decoder.Trim()
	c.srv.memory.shrink(&c.r.memory, int64(c.r.frames.Trim(limit)))
	return c.nc.SetReadDeadline(time.Time{})
}

// wakeWriter has the writer send what the reader has left unsent.
func (c *conn) wakeWriter() {
	c.r.unsent = false
	c.out.wake()
}

// flush sends what the reader has left unsent.
func (c *conn) flush() error {
	c.r.unsent = false
	seq := c.store.watchdog.enter(&c.watch)
	err := c.out.flush(c.nc, c.srv.cfg.WriteTimeout)
	late := !c.watch.leave(seq)
	if err != nil {
		c.close(c.writeError(err))
	}
	if late {
		return errHandedOver
	}
	return err
}

// nextIsConcurrent tells whether the next load runs beside the reader. Alone: no other load is under way.
func (r *reader) nextIsConcurrent(alone bool) bool {
	if r.concurrentLeft == 0 {
		return false
	}
	if !alone {
		r.soloLoads = 0
	} else if r.soloLoads++; r.soloLoads > maxSoloLoads {
		r.soloLoads, r.slowFor, r.concurrentLeft, r.concurrentRun = 0, 0, 0, 0
	}
	return r.concurrentLeft > 0
}

// load starts a load, or runs it, in the reader's goroutine or beside it.
func (c *conn) load(k call, oid storage.OID, before storage.TID) error {
	if held, begun := c.startLoad(k, oid, before); begun {
		c.r.hold(held)
		return nil
	}
	c.r.sendHeld()
	if c.r.nextIsConcurrent(len(c.slots) == 1) {
		c.loadConcurrently(k, oid, before)
		return nil
	}
	start := time.Now()
	seq := c.store.watchdog.enter(&c.watch)
	c.runLoad(k, oid, before, true)
	if !c.watch.leave(seq) {
		c.out.wake()
		return errHandedOver
	}
	c.r.unsent = true
	c.r.observeLoad(time.Since(start))
	return nil
}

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
