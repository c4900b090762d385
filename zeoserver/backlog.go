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

// patientLimits is how many limits of news may wait for a client that makes progress.
const patientLimits = 16

// tightLimit is the limit while all connections together hold too much.
const tightLimit = 1 << 20

// backlog is how many bytes of what waits are not answers that have waited for room.
type backlog struct {
	news, replies int
	largest       int // of news: what one transaction has
}

// backlogs are those of an outbox; its mu guards them.
type backlogs struct {
	queued  backlog // in queue
	writing backlog // in what is being written
	unseen  int     // news since the client has taken something
}

func (b *backlogs) taken() { b.queued, b.writing = backlog{}, b.queued }

// most is the limit, or much less when all connections together hold too much.
func (o *outbox) most() int {
	if o.memory.tight() {
		return min(o.limit, tightLimit)
	}
	return o.limit
}

// countLocked tells memory of what waits, in large steps. It follows each append.
func (o *outbox) countLocked() {
	if o.queue.Len()+o.writing > o.counted+memoryStep {
		o.recountLocked()
	}
}

func (o *outbox) recountLocked() {
	n := o.queue.Len() + o.writing
	if n <= uncounted {
		n = 0
	}
	o.memory.take(int64(n - o.counted))
	o.counted = n
}

// free gives back what memory was told of, at the end.
func (o *outbox) free() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.memory.take(-int64(o.counted))
	o.counted = 0
}

// progressLocked notes that the client has taken something.
func (o *outbox) progressLocked() { o.backlogs.unseen = 0 }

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
	o.countLocked()
	return err
}

// newsLocked appends what cannot wait. False means that the connection has ended, or must
// end since the client is too slow.
func (o *outbox) newsLocked(encode func(w *zeowire.Writer) error) (bool, error) {
	if o.ended {
		return false, nil
	}
	b, most := &o.backlogs, o.most()
	largest := max(b.queued.largest, b.writing.largest)
	if b.unseen-largest > most || int64(b.queued.news+b.writing.news-largest) > patientLimits*int64(most) {
		o.slow = true
		o.endLocked()
		o.cut() // the writer may be waiting for the client
		return false, nil
	}
	before := o.queue.Len()
	err := encode(o.queue)
	n := o.queue.Len() - before
	b.queued.news += n
	b.queued.largest = max(b.queued.largest, n)
	b.unseen += n
	if b.queued.news > most/patientLimits { // too much to wait for others, see tell.go
		o.more.Signal()
	}
	o.countLocked()
	return true, err
}

// sendNews appends news, and has them sent.
func (o *outbox) sendNews(encode func(w *zeowire.Writer) error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, err := o.newsLocked(encode); err != nil {
		o.endLocked()
	}
	o.more.Signal()
}

// awaitReplies waits while too many short answers wait. It is for the reader.
func (o *outbox) awaitReplies() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for b := &o.backlogs; !o.ended && b.queued.replies+b.writing.replies > o.most(); {
		o.more.Signal()
		o.waiters++
		o.room.Wait()
		o.waiters--
	}
}
