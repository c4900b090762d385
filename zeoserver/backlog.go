package zeoserver

import "github.com/zeoraid/raidstorage/internal/zeowire"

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
	if b.queued.pushes > limit/backlogFactor { // too much to wait for others, see tell.go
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
