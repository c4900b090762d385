package zeoserver

import (
	"errors"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/netio"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// errSlow is the reason for disconnecting a client that does not read.
var errSlow = errors.New("the client is not reading from its connection")

// writeStep is how many bytes a client must accept within the write timeout.
const writeStep = 256 << 10

// outbox is the send queue of a connection. Any goroutine may append whole frames. One goroutine at
// a time takes the entire queue and writes it: either the writer, which may block, or the goroutine
// that appended replies, which writes only what the socket accepts without blocking, or a download;
// see takeForStream. The backlog limits are described further down.
type outbox struct {
	limit       int // Config.SendBufferBytes
	memory      *memoryBudget
	direct      *netio.Direct // for nonblocking writes; nil if the connection has none
	closeSocket func()        // disconnects a slow client; takes no locks

	mu        sync.Mutex // guards the fields below; never held while writing
	hasWork   sync.Cond  // signaled when there is something to write, and on close
	hasSpace  sync.Cond  // signaled when something was written or released, and on close
	queue     *zeowire.Writer
	spare     *zeowire.Writer // nil during a write
	partial   *zeowire.Writer // a partly written buffer for the writer; spare is then nil
	sent      int             // bytes of partial that have been written
	writing   int             // bytes taken for writing
	lastWrite time.Time       // when they were taken
	waiters   int             // goroutines that wait for hasSpace
	reserved  int             // bytes of large records that are being loaded or wait for space; see load_memory.go
	accounted int             // bytes charged to memory
	wanted    bool            // takeForStream is waiting for the write in progress
	closed    bool
	slow      bool
	recent    recentPublications
	publisher *publisher  // set at registration
	published storage.TID // the last publication

	backlogs backlogs
}

func (o *outbox) init(limit int, memory *memoryBudget, direct *netio.Direct, cut func()) {
	o.limit = limit
	o.memory = memory
	o.direct = direct
	o.closeSocket = cut
	o.hasWork.L, o.hasSpace.L = &o.mu, &o.mu
	// Handshakes are raw frames, the same in both encodings.
	o.queue = &zeowire.Writer{Encoding: zeowire.Pickle}
	o.spare = &zeowire.Writer{Encoding: zeowire.Pickle}
}

func (o *outbox) setEncoding(e zeowire.Encoding) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queue.Encoding = e
	if o.spare != nil {
		o.spare.Encoding = e
	} // otherwise putBack sets it after the write in progress
}

// send appends a short reply without blocking. It returns false if the outbox is closed.
func (o *outbox) send(encode func(w *zeowire.Writer) error) (bool, error) {
	ok, err := o.sendUnflushed(encode)
	if ok {
		o.wake()
	}
	return ok, err
}

// sendUnflushed is like send, but does not wake the writer. The caller must flush soon.
func (o *outbox) sendUnflushed(encode func(w *zeowire.Writer) error) (bool, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return false, nil
	}
	return true, o.replyLocked(encode)
}

// lockWhenBelow returns with mu held once at most limit bytes are queued or the outbox is closed.
// size is the memory that the caller's reply occupies without a reservation, which is charged while it waits.
func (o *outbox) lockWhenBelow(limit, size int) {
	o.mu.Lock()
	if o.closed || o.queue.Len()+o.writing <= limit {
		return
	}
	o.memory.charge(int64(size))
	for !o.closed && o.queue.Len()+o.writing > limit {
		o.awaitSpaceLocked()
	}
	o.memory.charge(-int64(size))
}

// awaitSpaceLocked waits until something has been written or released, or the outbox is closed.
func (o *outbox) awaitSpaceLocked() {
	o.hasWork.Signal() // the reader may have left replies unsent
	o.waiters++
	o.hasSpace.Wait()
	o.waiters--
}

// replyLimit is how much may be queued before a large reply has to wait. The rest of the limit is
// reserved for messages that cannot wait.
func (o *outbox) replyLimit() int { return o.currentLimit() / 4 }

// queueWhenBelow is like sendUnflushed, but first waits until at most limit bytes are queued.
func (o *outbox) queueWhenBelow(limit int, encode func(w *zeowire.Writer) error) (bool, error) {
	o.lockWhenBelow(min(limit, o.replyLimit()), 0)
	defer o.mu.Unlock()
	if o.closed {
		return false, nil
	}
	err := encode(o.queue)
	o.accountLocked()
	return true, err
}

// close rejects further messages. The writer drains the queue and exits.
func (o *outbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.closeLocked()
}

func (o *outbox) closeLocked() {
	o.closed = true
	o.hasWork.Broadcast()
	o.hasSpace.Broadcast()
}

// wake makes the writer send the queue.
func (o *outbox) wake() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hasWork.Signal()
}

// write is the writer's loop. It returns after close or a write error.
func (o *outbox) write(nc net.Conn, timeout time.Duration) error {
	for {
		w, from := o.take()
		if w == nil {
			return nil
		}
		if err := o.putBack(w, o.writeAll(nc, w.Bytes()[from:], timeout)); err != nil {
			return err
		}
	}
}

// flush writes the queue on behalf of the reader. It leaves the work to a write that is already in
// progress, and blocks only if the connection has no nonblocking writes.
func (o *outbox) flush(nc net.Conn, timeout time.Duration) error {
	if o.direct != nil {
		return o.flushDirect()
	}
	o.mu.Lock()
	if o.queue.Len() == 0 || o.isTakenLocked() || o.closed {
		o.mu.Unlock()
		return nil
	}
	w := o.takeLocked()
	o.mu.Unlock()
	return o.putBack(w, o.writeAll(nc, w.Bytes(), timeout))
}

// flushDirect writes as much of the queue as possible without blocking.
func (o *outbox) flushDirect() error {
	o.mu.Lock()
	if o.queue.Len() == 0 || o.isTakenLocked() || o.closed { // a write in progress continues with the queue
		o.mu.Unlock()
		return nil
	}
	if o.direct == nil {
		o.hasWork.Signal()
		o.mu.Unlock()
		return nil
	}
	w := o.takeLocked()
	o.mu.Unlock()
	n, err := o.direct.TryWrite(w.Bytes())
	if err == nil && n < w.Len() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.partial, o.sent = w, n
		if n > 0 {
			o.progressLocked()
		}
		o.hasWork.Signal()
		return nil
	}
	return o.putBack(w, err)
}

// putBack returns a buffer after it has been written.
func (o *outbox) putBack(w *zeowire.Writer, err error) error {
	w.Reset()
	o.mu.Lock()
	defer o.mu.Unlock()
	w.Encoding = o.queue.Encoding
	o.spare, o.writing = w, 0
	o.backlogs.writing = backlog{}
	if o.accounted > 0 {
		o.reaccountLocked()
	}
	if err != nil {
		o.closeLocked()
	} else {
		o.progressLocked()
	}
	if o.waiters > 0 {
		o.hasSpace.Broadcast()
	}
	if o.queue.Len() > 0 || o.closed {
		o.hasWork.Signal() // the caller may not be the writer
	}
	if o.slow {
		return errSlow
	}
	return err
}

// take waits for data and takes all of it, or returns nil once the outbox is closed and empty. The
// first written bytes of w have already been sent.
func (o *outbox) take() (w *zeowire.Writer, written int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for waited := false; ; {
		for o.partial == nil && (o.queue.Len() == 0 || o.isTakenLocked()) {
			if o.closed && o.spare != nil {
				return nil, 0
			}
			o.hasWork.Wait()
			waited = true
		}
		if w := o.partial; w != nil {
			o.partial = nil
			return w, o.sent
		}
		if !waited {
			return o.takeLocked(), 0
		}
		// Yield so that loads in progress can add their replies to this write, which dominates the
		// cost. This gives 1.3 times the loads per second with 16 in flight, and costs nothing with
		// one.
		waited = false
		o.mu.Unlock()
		runtime.Gosched()
		o.mu.Lock()
	}
}

// takeForStream waits for the write in progress, and takes the queue. The caller writes it, may continue with frames of
// its own, and then calls putBack. The result is nil if the outbox is closed. Calls must not overlap.
func (o *outbox) takeForStream() *zeowire.Writer {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.wanted = true
	for !o.closed && o.spare == nil {
		o.awaitSpaceLocked()
	}
	o.wanted = false
	if o.closed {
		return nil
	}
	return o.takeLocked()
}

// isTakenLocked reports whether a write is in progress, or a stream is next.
func (o *outbox) isTakenLocked() bool { return o.spare == nil || o.wanted && !o.closed }

func (o *outbox) takeLocked() *zeowire.Writer {
	w := o.queue
	o.queue, o.spare = o.spare, nil
	o.writing, o.lastWrite = w.Len(), time.Now()
	o.backlogs.startWrite()
	return w
}

// canWait reports whether messages are queued, and the last write began less than limit ago.
func (o *outbox) canWait(limit time.Duration) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.queue.Len() > 0 && time.Since(o.lastWrite) < limit
}

// tooSlow reports whether the client exceeded its backlog.
func (o *outbox) tooSlow() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.slow
}

// writeAll writes b in steps that each get the full timeout. It then clears the deadline, which
// would otherwise make flushDirect fail.
func (o *outbox) writeAll(nc net.Conn, b []byte, timeout time.Duration) error {
	for len(b) > 0 {
		n := min(len(b), writeStep)
		if err := nc.SetWriteDeadline(time.Now().Add(timeout)); err != nil {
			return err
		}
		if _, err := nc.Write(b[:n]); err != nil {
			return err
		}
		b = b[n:]
		o.progress()
	}
	return nc.SetWriteDeadline(time.Time{})
}

// The backlog of a slow client is limited separately for three kinds of messages:
//
//   - Large replies, above all records, wait for space before they are appended, whatever
//     their size. They are not counted in the backlog.
//   - Pushes, mainly invalidations, cannot wait. A client is disconnected if it accepts nothing
//     while limit bytes of pushes arrive. A client that makes progress, for example through a
//     large record on a slow link, may fall behind by backlogFactor times as much. The largest
//     push is not counted, because the client has had no time to read it.
//   - Short replies never cause a disconnect. While limit bytes of them are queued, the reader
//     accepts no further calls.

// backlogFactor multiplies the limit on pushes for a client that makes progress.
const backlogFactor = 16

// lowMemoryLimit caps the limit while the memory budget is exhausted.
const lowMemoryLimit = 1 << 20

// backlog counts the queued bytes of pushes and of short replies.
type backlog struct {
	pushes, replies int
	largest         int // the largest single push
}

// backlogs is guarded by outbox.mu.
type backlogs struct {
	queued        backlog // in the queue
	writing       backlog // in the buffer that is being written
	sinceProgress int     // bytes pushed since the client last accepted data
}

func (b *backlogs) startWrite() { b.queued, b.writing = backlog{}, b.queued }

// currentLimit returns the limit, which is much lower while the memory budget is exhausted.
func (o *outbox) currentLimit() int {
	if o.memory.exhausted() {
		return min(o.limit, lowMemoryLimit)
	}
	return o.limit
}

// accountLocked charges the queue to the memory budget, in large steps. It must follow each append.
func (o *outbox) accountLocked() {
	if o.queue.Len()+o.writing > o.accounted+memoryStep {
		o.reaccountLocked()
	}
}

func (o *outbox) reaccountLocked() {
	n := o.queue.Len() + o.writing
	if n <= unaccountedBytes {
		n = 0
	}
	o.memory.charge(int64(n - o.accounted))
	o.accounted = n
}

// releaseMemory returns the outbox's charge when the connection has closed.
func (o *outbox) releaseMemory() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.memory.charge(-int64(o.accounted + o.reserved)) // a panic leaves its reservation behind
	o.accounted, o.reserved = 0, 0
}

// progressLocked records that the client has accepted data.
func (o *outbox) progressLocked() { o.backlogs.sinceProgress = 0 }

func (o *outbox) progress() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progressLocked()
}

// replyLocked appends a short reply.
func (o *outbox) replyLocked(encode func(w *zeowire.Writer) error) error {
	before := o.queue.Len()
	err := encode(o.queue)
	o.backlogs.queued.replies += o.queue.Len() - before
	o.accountLocked()
	return err
}

// pushLocked appends a message that cannot wait. It returns false if the outbox is closed, or if it
// disconnects the client as too slow.
func (o *outbox) pushLocked(encode func(w *zeowire.Writer) error) (bool, error) {
	if o.closed {
		return false, nil
	}
	b, limit := &o.backlogs, o.currentLimit()
	largest := max(b.queued.largest, b.writing.largest)
	if b.sinceProgress-largest > limit || int64(b.queued.pushes+b.writing.pushes-largest) > backlogFactor*int64(limit) {
		o.slow = true
		o.closeLocked()
		o.closeSocket() // the writer may be blocked on the client
		return false, nil
	}
	before := o.queue.Len()
	err := encode(o.queue)
	n := o.queue.Len() - before
	b.queued.pushes += n
	b.queued.largest = max(b.queued.largest, n)
	b.sinceProgress += n
	if b.queued.pushes > limit/backlogFactor { // too much to wait for the flusher's next round
		o.hasWork.Signal()
	}
	o.accountLocked()
	return true, err
}

// push appends a message that cannot wait, and wakes the writer.
func (o *outbox) push(encode func(w *zeowire.Writer) error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, err := o.pushLocked(encode); err != nil {
		o.closeLocked()
	}
	o.hasWork.Signal()
}

// awaitReplies blocks the reader while too many short replies are queued.
func (o *outbox) awaitReplies() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for b := &o.backlogs; !o.closed && b.queued.replies+b.writing.replies > o.currentLimit(); {
		o.awaitSpaceLocked()
	}
}
