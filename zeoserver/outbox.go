package zeoserver

import (
	"errors"
	"net"
	"runtime"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/netio"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// errSlow drops a client that does not read what is sent to it.
var errSlow = errors.New("the client is not reading from its connection")

// writeStep is how many bytes a client must take within the write timeout.
const writeStep = 256 << 10

// outbox is what waits to be sent on one connection. Everybody appends whole frames; one
// goroutine takes all there is and writes it at once: the writer, which may wait for the
// client, or whoever has brought replies, as far as the system takes it without waiting. Those who can wait, the
// answers to what the client asked for, wait for room; for what cannot wait see outbox.go.
type outbox struct {
	limit       int           // bytes, see outbox.go
	memory      *memoryBudget // of all connections
	direct      *netio.Direct // of who writes; nil: only those who may wait can write
	closeSocket func()        // ends the connection of a client that is too slow; it takes no locks

	mu        sync.Mutex // guards the fields below; never held while writing
	hasWork   sync.Cond  // there is something to write, or the end
	hasSpace  sync.Cond  // something was written, or the end
	queue     *zeowire.Writer
	spare     *zeowire.Writer // nil while somebody writes
	partial   *zeowire.Writer // what the writer is to go on with; spare is nil then
	sent      int             // bytes of rest that are written
	writing   int             // bytes that were taken for writing
	waiters   int             // of room
	blocked   int             // bytes of answers that wait for room
	accounted int             // bytes that memory was told of
	closed    bool
	slow      bool
	recent    recentPublications
	publisher *publisher  // of the storage, once registered
	published storage.TID // the last publication

	backlogs backlogs
}

func (o *outbox) init(limit int, memory *memoryBudget, direct *netio.Direct, cut func()) {
	o.limit, o.memory, o.direct, o.closeSocket = limit, memory, direct, cut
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
	} // else the writer has it, and takes over the encoding of the queue when it is done
}

// send appends a short answer, without waiting. False means that the connection has ended.
func (o *outbox) send(encode func(w *zeowire.Writer) error) (bool, error) {
	ok, err := o.sendUnflushed(encode)
	if ok {
		o.wake()
	}
	return ok, err
}

// sendUnflushed is send for one who calls flushDirect soon.
func (o *outbox) sendUnflushed(encode func(w *zeowire.Writer) error) (bool, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return false, nil
	}
	return true, o.replyLocked(encode)
}

// lockWhenBelow locks mu when no more than most bytes wait, or the connection has ended. An
// answer that has size bytes already counts while it waits.
func (o *outbox) lockWhenBelow(limit, size int) {
	o.mu.Lock()
	if o.closed || o.queue.Len()+o.writing <= limit && (size > 0 || o.blocked <= o.limit) {
		return
	}
	o.blocked += size
	o.memory.charge(int64(size))
	for !o.closed && (o.queue.Len()+o.writing > limit || size == 0 && o.blocked > o.limit) {
		o.hasWork.Signal() // the reader may have left it unsent
		o.waiters++
		o.hasSpace.Wait()
		o.waiters--
	}
	o.blocked -= size
	o.memory.charge(-int64(size))
}

// replyLimit is how much may wait before an answer that can wait: the rest of the
// limit is for what cannot.
func (o *outbox) replyLimit() int { return o.currentLimit() / 4 }

// sendWhenBelow is send for those who can wait until no more than most bytes do.
func (o *outbox) sendWhenBelow(limit int, encode func(w *zeowire.Writer) error) (bool, error) {
	o.lockWhenBelow(min(limit, o.replyLimit()), 0)
	defer o.mu.Unlock()
	if o.closed {
		return false, nil
	}
	err := encode(o.queue)
	o.accountLocked()
	o.hasWork.Signal()
	return true, err
}

// close stops taking more. The writer writes what is there, and ends.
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

// wake has the writer send what is there.
func (o *outbox) wake() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.hasWork.Signal()
}

// write is the writer: it returns after end, or when the client cannot be written to.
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

// flush writes what is there, for the reader. What somebody else is about to write, or
// would have to wait for, is left to them.
func (o *outbox) flush(nc net.Conn, timeout time.Duration) error {
	if o.direct != nil {
		return o.flushDirect()
	}
	o.mu.Lock()
	if o.queue.Len() == 0 || o.spare == nil || o.closed {
		o.mu.Unlock()
		return nil
	}
	w := o.takeLocked()
	o.mu.Unlock()
	return o.putBack(w, o.writeAll(nc, w.Bytes(), timeout))
}

// flushDirect writes what is there as far as that is possible without waiting.
func (o *outbox) flushDirect() error {
	o.mu.Lock()
	if o.queue.Len() == 0 || o.spare == nil || o.closed { // whoever writes goes on with it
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

// putBack gives back what was taken and written.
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
		o.hasWork.Signal() // if it was not the writer who wrote
	}
	if o.slow {
		return errSlow
	}
	return err
}

// take waits for something to write and takes all of it; nil at the end. The first bytes
// may be written already.
func (o *outbox) take() (w *zeowire.Writer, written int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for waited := false; ; {
		for o.partial == nil && (o.queue.Len() == 0 || o.spare == nil) {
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
		// Loads that are running will answer in a moment: their replies share the
		// write, which costs more than all else. Measured: 1.3 times the loads per
		// second with 16 in flight, no difference for one.
		waited = false
		o.mu.Unlock()
		runtime.Gosched()
		o.mu.Lock()
	}
}

func (o *outbox) takeLocked() *zeowire.Writer {
	w := o.queue
	o.queue, o.spare = o.spare, nil
	o.writing = w.Len()
	o.backlogs.startWrite()
	return w
}

// tooSlow tells whether the client was found too slow.
func (o *outbox) tooSlow() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.slow
}

// writeAll writes b in steps, each with the full time. Then there is no deadline any
// more, which flushDirect would run into.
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

// How much may wait for a client that reads slowly, or not at all.
//
// What waits is of three kinds. Answers that may be large, records above all, wait for
// room before they are appended, however large they are: they are not counted here. News,
// which is what others commit, cannot wait: a client that takes nothing while limit bytes of
// them come is dropped, whereas one that makes progress, with a large record on a slow line
// say, may have many times as much before it. The largest transaction does not count: nobody
// is too slow for it who had no time to read. Short answers are never a reason to drop
// somebody: while limit bytes of them wait, the connection's reader reads no further call.

// backlogFactor is how many limits of news may wait for a client that makes progress.
const backlogFactor = 16

// lowMemoryLimit is the limit while all connections together hold too much.
const lowMemoryLimit = 1 << 20

// backlog is how many bytes of what waits are not answers that have waited for room.
type backlog struct {
	pushes, replies int
	largest         int // of news: what one transaction has
}

// backlogs are those of an outbox; its mu guards them.
type backlogs struct {
	queued        backlog // in queue
	writing       backlog // in what is being written
	sinceProgress int     // news since the client has taken something
}

func (b *backlogs) startWrite() { b.queued, b.writing = backlog{}, b.queued }

// currentLimit is the limit, or much less when all connections together hold too much.
func (o *outbox) currentLimit() int {
	if o.memory.exhausted() {
		return min(o.limit, lowMemoryLimit)
	}
	return o.limit
}

// accountLocked tells memory of what waits, in large steps. It follows each append.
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

// releaseMemory gives back what memory was told of, at the end.
func (o *outbox) releaseMemory() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.memory.charge(-int64(o.accounted))
	o.accounted = 0
}

// progressLocked notes that the client has taken something.
func (o *outbox) progressLocked() { o.backlogs.sinceProgress = 0 }

// progress is progressLocked for the writer, after each step.
func (o *outbox) progress() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.progressLocked()
}

// replyLocked appends an answer that does not wait.
func (o *outbox) replyLocked(encode func(w *zeowire.Writer) error) error {
	before := o.queue.Len()
	err := encode(o.queue)
	o.backlogs.queued.replies += o.queue.Len() - before
	o.accountLocked()
	return err
}

// pushLocked appends what cannot wait. False means that the connection has ended, or must
// end since the client is too slow.
func (o *outbox) pushLocked(encode func(w *zeowire.Writer) error) (bool, error) {
	if o.closed {
		return false, nil
	}
	b, limit := &o.backlogs, o.currentLimit()
	largest := max(b.queued.largest, b.writing.largest)
	if b.sinceProgress-largest > limit || int64(b.queued.pushes+b.writing.pushes-largest) > backlogFactor*int64(limit) {
		o.slow = true
		o.closeLocked()
		o.closeSocket() // the writer may be waiting for the client
		return false, nil
	}
	before := o.queue.Len()
	err := encode(o.queue)
	n := o.queue.Len() - before
	b.queued.pushes += n
	b.queued.largest = max(b.queued.largest, n)
	b.sinceProgress += n
	if b.queued.pushes > limit/backlogFactor { // too much to wait for others, see publish.go
		o.hasWork.Signal()
	}
	o.accountLocked()
	return true, err
}

// push appends news, and has them sent.
func (o *outbox) push(encode func(w *zeowire.Writer) error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, err := o.pushLocked(encode); err != nil {
		o.closeLocked()
	}
	o.hasWork.Signal()
}

// awaitReplies waits while too many short answers wait. It is for the reader.
func (o *outbox) awaitReplies() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for b := &o.backlogs; !o.closed && b.queued.replies+b.writing.replies > o.currentLimit(); {
		o.hasWork.Signal()
		o.waiters++
		o.hasSpace.Wait()
		o.waiters--
	}
}
