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

	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// One goroutine per connection, the reader, reads calls. It runs loads itself and writes their
// replies in one batch when its input buffer is empty, because waking another goroutine costs more
// than a load from a file. But a load can be slow, as can a write to a client that does not read,
// and neither may delay the votes, pings and other loads behind it. A watchdog therefore samples
// the busy readers. If it finds one in the same operation twice, a new goroutine takes over the
// reading, and the stalled one exits when its operation completes.
//
// With a storage.LoadStarter, loads are asynchronous (see startedLoad) and need no watchdog.
//
// If the loads of any other storage are consistently slow, for example because it is remote, the
// reader runs a number of them in separate goroutines and then measures again. One slow load is not
// enough: where clients share the CPUs with the server, one load in a hundred waits for a CPU, and
// extra goroutines would make that worse. Nor do goroutines help a client that has only one load in
// flight.

const (
	// slowLoad is the latency above which a load is slow: several times the cost of waking a
	// goroutine. Once consecutive slow loads have taken slowLoadTotal, the next minConcurrentRun
	// loads run concurrently. The run doubles, up to maxConcurrentRun, whenever the load after it
	// is slow too.
	slowLoad         = 100 * time.Microsecond
	slowLoadTotal    = time.Millisecond
	minConcurrentRun = 32
	maxConcurrentRun = 4096
	// maxSoloLoads ends a concurrent run after this many consecutive loads that overlapped no other
	// load. The next run then needs slow loads of soloBackoff more, because a client with one load in
	// flight would otherwise pay for a goroutine with most of its slow loads.
	maxSoloLoads = 3
	soloBackoff  = 30 * time.Millisecond
)

// errHandedOver ends a stalled reader after another goroutine has taken over.
var errHandedOver = errors.New("another goroutine reads")

// reader is the state of the reader goroutine. It passes to the new goroutine in a handover.
type reader struct {
	in             *bufio.Reader
	frames         *zeowire.FrameReader
	decoder        zeowire.Decoder
	registered     bool
	slowFor        time.Duration        // total latency of the latest consecutive slow loads, less any soloBackoff
	concurrentLeft int                  // loads left in the concurrent run
	concurrentRun  int                  // length of the last run; 0 after a fast load
	soloLoads      int                  // consecutive loads of the run that overlapped no other
	unsent         bool                 // the outbox has replies, and the writer was not woken
	held           []storage.LoadSender // senders of started loads that are not sent yet
	memory         memoryShare          // for the last message, if it was large
}

// hold defers sending a started load, to batch it with the loads that follow.
func (r *reader) hold(held storage.LoadSender) {
	if held != nil && !slices.Contains(r.held, held) {
		r.held = append(r.held, held)
	}
}

// sendHeld sends the deferred loads.
func (r *reader) sendHeld() {
	for len(r.held) > 0 {
		n := len(r.held) - 1
		held := r.held[n]
		r.held[n] = nil
		r.held = r.held[:n] // first, because SendLoads may panic
		held.SendLoads()
	}
}

// observeLoad records the latency of a load that ran in the reader.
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

// goConcurrent begins a run of concurrent loads.
func (r *reader) goConcurrent() {
	r.concurrentRun = min(max(2*r.concurrentRun, minConcurrentRun), maxConcurrentRun)
	r.concurrentLeft = r.concurrentRun
}

// onStall runs when the watchdog finds the reader stalled.
func (c *conn) onStall() {
	if c.watch.leave(c.watch.stalled.Load()) {
		c.handOver()
	}
}

// handOver starts a new reader. The stalled one is either in c.group or is serve itself, which
// waits for the last reader.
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

// readCalls reads calls until the connection closes or another goroutine takes over.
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
		if bad, ok := errors.AsType[*zeowire.DecodeError](err); ok && bad.Begin != nil && c.r.registered {
			if err := c.rejectMetadata(bad); err != nil {
				return err
			}
			continue
		}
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
		if m.Name != zeowire.LoadBefore { // other calls may block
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
			if c.r.in.Buffered() == 0 { // Reset would discard buffered input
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

// rejectMetadata begins a transaction whose metadata cannot be decoded, and rejects it.
func (c *conn) rejectMetadata(bad *zeowire.DecodeError) error {
	c.r.sendHeld()
	earlier := c.currentTxn()
	err := c.dispatch(*bad.Begin)
	if t := c.currentTxn(); err == nil && t != nil && t != earlier {
		t.reject(fmt.Errorf("the transaction's metadata is not supported: %s", bad.Reason))
	}
	return err
}

// detectPython2 settles the encoding after the first message, which shows the client's Python
// version.
func (c *conn) detectPython2(python2 bool) {
	if python2 {
		c.encoding = zeowire.Pickle2
		c.out.setEncoding(zeowire.Pickle2)
	}
	c.r.decoder.Encoding = c.encoding
}

// receiveLarge is called repeatedly while a large message is read. It waits for memory and sets a
// deadline for the next part.
func (c *conn) receiveLarge(size int64) error {
	if err := c.srv.memory.grow(c.ctx, &c.r.memory, size); err != nil {
		return err
	}
	return c.nc.SetReadDeadline(time.Now().Add(c.srv.cfg.WriteTimeout))
}

// maxRetainedFrame is the largest frame buffer that is reused for the next message.
const maxRetainedFrame = 1 << 20

// releaseLarge releases the memory of the last message after it has been handled.
func (c *conn) releaseLarge() error {
	limit := maxRetainedFrame
	if c.srv.memory.exhausted() {
		limit = unaccountedBytes
	}
	c.r.decoder.Trim()
	c.srv.memory.shrink(&c.r.memory, int64(c.r.frames.Trim(limit)))
	return c.nc.SetReadDeadline(time.Time{})
}

// wakeWriter hands the reader's unsent replies to the writer.
func (c *conn) wakeWriter() {
	c.r.unsent = false
	c.out.wake()
}

// flush sends the reader's unsent replies.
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

// nextIsConcurrent reports whether the next load runs in its own goroutine. alone means that no
// other load is in progress.
func (r *reader) nextIsConcurrent(alone bool) bool {
	if r.concurrentLeft == 0 {
		return false
	}
	if !alone {
		r.soloLoads = 0
	} else if r.soloLoads++; r.soloLoads > maxSoloLoads {
		r.soloLoads = 0
		r.slowFor = -soloBackoff
		r.concurrentLeft = 0
		r.concurrentRun = 0
	}
	return r.concurrentLeft > 0
}

// load runs a load asynchronously, in its own goroutine, or in the reader.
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

// The watchdog ticks every minStallTick after a stall, and backs off to maxStallTick while all
// readers make progress, because each tick wakes threads that compete with clients on this machine.
// A reader is stalled if it is in the same operation at two ticks.
//
// A load can occupy a CPU without any system call that the Go scheduler knows of (see package
// netio). Other connections may then depend on this timer to get the network polled; the runtime's
// own monitor does that only after 10 ms.
const (
	minStallTick = 2 * time.Millisecond
	maxStallTick = 8 * time.Millisecond
)

// readerWatch is the watchdog's view of one reader.
type readerWatch struct {
	seq     atomic.Uint64 // incremented around each operation, so it is odd during one
	stalled atomic.Uint64 // the value of seq that stalled
	timer   *time.Timer   // runs conn.onStall when the watchdog fires it

	// These fields are guarded by watchdog.mu.
	index int    // position in watchdog.watched
	seen  uint64 // seq at the last tick
}

// leave ends an operation. It returns false if another goroutine has taken over the reading.
func (w *readerWatch) leave(seq uint64) bool { return w.seq.CompareAndSwap(seq, seq+1) }

// watchdog detects stalled readers. It uses one timer for all readers of a storage.
type watchdog struct {
	awake atomic.Bool // the timer is running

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

// remove stops watching w. The watchdog does not touch w.timer afterwards.
func (d *watchdog) remove(w *readerWatch) {
	d.mu.Lock()
	defer d.mu.Unlock()
	last := len(d.watched) - 1
	d.watched[w.index] = d.watched[last]
	d.watched[w.index].index = w.index
	d.watched[last] = nil
	d.watched = d.watched[:last]
}

// enter begins an operation that may stall.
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
		d.timer = time.AfterFunc(d.tick, d.onTick)
		return
	}
	d.timer.Reset(d.tick)
}

// onTick scans the readers, and lets the timer stop if none has moved.
func (d *watchdog) onTick() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.scanLocked() {
		d.timer.Reset(d.tick)
		return
	}
	d.awake.Store(false)
	if d.scanLocked() { // a reader entered just before awake was cleared
		d.wakeLocked()
	}
}

// scanLocked fires the timers of stalled readers, and reports whether any reader has moved since
// the last tick.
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
