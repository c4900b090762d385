package zeoserver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// What clients see of transactions, and in which order.
//
// A client keeps what it has loaded in a cache, by what it was told: a revision
// without an end is current until an invalidation names its object. It is told of
// transactions in two ways, by invalidateTransaction, and of its own by the reply to
// tpc_finish. Both are a publication here. Invariants:
//
//  1. Publications are in tid order, the same on all connections. Votes get a ticket
//     while they hold the storage's commit lock, so tickets are in the order of the
//     tids; finishes of several clients overlap (they share a sync), but a ticket is
//     published only after those before it. A foreign transaction, of which the
//     storage notifies, is sorted in by the storage's last tid at each vote: while a
//     vote holds the commit lock nobody else commits. The notification may come after
//     the finish: what the storage had when a ticket was given is awaited, so far as
//     it has not been published, for a while.
//  2. Only finished transactions are published: the storage shows them already. So
//     what is loaded after a publication contains it.
//  3. A reply computed before a publication is not sent after it on the same
//     connection as if nothing had happened (rule R3). A load marks the number of
//     publications of its connection before it asks the storage; its reply is
//     appended to the outbox under the outbox's lock, which publications take too.
//     If one of those in between changed the object, then the revision gets that tid
//     as its end, when the reply is about the time before, else it is loaded again.
//     getTid, history and record_iternext are computed again, too (latest.go).
//  4. A connection takes part before register is answered, with the last published
//     tid, so that between that tid and its first invalidation there is no gap.
//
//  5. The reverse does not happen, either: a load is answered as of the last publication on
//     its connection. Clients read at the last tid that they were told, but two loads of an
//     object that have different revisions for current ones are an error to their caches.
//     (What a storage that is no Notifier has from others is never published, and is shown.)
//
// Lock order: order.mu, outbox.mu. Neither is held across anything that waits.

// ticket is the place of a transaction in the order.
type ticket struct {
	after     storage.TID // last tid of the storage when it voted
	conn      *conn       // the committer, nil for a foreign one
	done      bool
	tid       storage.TID // 0 if nothing was committed
	oids      []storage.OID
	reply     func(w *zeowire.Writer) error // to the committer
	published chan struct{}                 // closed when t has left the order
	previous  chan struct{}                 // published of the last one before it that may have to wait; nil: there was none
	timer     *time.Timer                   // runs while it waits for a notification, else nil
	overdue   bool                          // it has waited long enough
}

// publisher publishes the transactions of one storage.
type publisher struct {
	onOutOfOrder func(tid, last storage.TID)
	subscribed   bool // the storage tells of foreign transactions

	unpublished atomic.Int64 // length of pending

	mu      sync.Mutex // guards the fields below
	last    storage.TID
	first   storage.TID // last when the server started: what is notified of up to it is no news
	pending []*ticket   // voted, and foreign ones that come after these
	conns   []*conn     // the first one that joined comes first
	queue   invalidationQueue
	scratch [4]zeowire.Writer
	flusher flusher
}

func newPublisher(queueSize int) *publisher {
	o := &publisher{queue: newInvalidationQueue(queueSize)}
	o.scratch[0].Encoding, o.scratch[1].Encoding, o.scratch[2].Encoding = zeowire.Pickle, zeowire.Msgpack, zeowire.Pickle2
	o.scratch[3].Encoding = zeowire.Pickle2 // for those with versions
	return o
}

// join has c take part, and answers its registration with the last published tid.
func (o *publisher) join(c *conn, k call) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.conns = append(o.conns, c)
	c.out.join(o)
	k.reply(zeowire.TID(o.last))
}

func (o *publisher) leave(c *conn) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if i := slices.Index(o.conns, c); i >= 0 {
		o.conns = slices.Delete(o.conns, i, i+1)
	}
}

func (o *publisher) connections() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.conns)
}

func (o *publisher) lastTID() storage.TID {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.last
}

// allConns returns the connections of now.
func (o *publisher) allConns() []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.conns)
}

// voted gives the next ticket. The storage's commit lock is held, and after is the
// last tid under it.
func (o *publisher) voted(c *conn, after storage.TID) *ticket {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := &ticket{after: after, conn: c, published: make(chan struct{})}
	for _, earlier := range o.pending {
		if earlier.published != nil { // else it is foreign, and goes with the one before it
			t.previous = earlier.published
		}
	}
	o.pending = append(o.pending, t)
	o.unpublished.Store(int64(len(o.pending)))
	return t
}

// awaitPending waits until what has voted before is published. The caller has the turn, so that
// all of it is finishing; what it changed can be loaded then.
func (o *publisher) awaitPending(ctx context.Context) error {
	o.mu.Lock()
	var last chan struct{}
	for _, t := range o.pending {
		if t.published != nil {
			last = t.published
		}
	}
	o.mu.Unlock()
	if last == nil {
		return nil
	}
	select {
	case <-last:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitTID waits, for a time, until clients were told of all up to tid: what others commit beside
// the server comes late.
func (o *publisher) awaitTID(ctx context.Context, tid storage.TID, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	ticker := time.NewTicker(limit / 500)
	defer ticker.Stop()
	for o.lastTID() < tid {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// finished publishes t, now or after those before it; reply is then appended to the
// committer's outbox, which the caller flushes when t is published. The oids may repeat and are the order's from now on.
func (o *publisher) finished(t *ticket, tid storage.TID, oids []storage.OID, reply func(*zeowire.Writer) error) {
	slices.Sort(oids)
	oids = slices.Compact(oids)
	o.mu.Lock()
	defer o.mu.Unlock()
	t.tid, t.oids, t.reply, t.done = tid, oids, reply, true
	o.publishReadyLocked()
}

// dropped gives t back: nothing was committed, or nobody knows.
func (o *publisher) dropped(t *ticket) {
	o.mu.Lock()
	defer o.mu.Unlock()
	t.done = true
	o.publishReadyLocked()
}

// foreign publishes a transaction of another user of the storage.
func (o *publisher) foreign(inv storage.Invalidation) {
	oids := slices.Clone(inv.OIDs)
	slices.Sort(oids)
	o.mu.Lock()
	defer o.mu.Unlock()
	if inv.TID <= o.first || o.queue.has(inv.TID) {
		return // it was read from the storage when the server started, or told already
	}
	at := 0
	for i, t := range o.pending {
		before := t.after < inv.TID
		if t.conn == nil {
			before = t.tid < inv.TID
		}
		if before {
			at = i + 1
		}
	}
	o.pending = slices.Insert(o.pending, at, &ticket{done: true, tid: inv.TID, oids: slices.Compact(oids)})
	o.publishReadyLocked()
}

func (o *publisher) publishReadyLocked() {
	for len(o.pending) > 0 && o.pending[0].done {
		t := o.pending[0]
		if o.mustWaitLocked(t) {
			return
		}
		o.pending[0] = nil
		o.pending = o.pending[1:]
		if t.tid != 0 {
			o.publishLocked(t)
		}
		if t.published != nil {
			close(t.published)
		}
	}
	if len(o.pending) == 0 {
		o.pending = nil
	}
	o.unpublished.Store(int64(len(o.pending)))
}

// notificationTimeout is how long a commit waits for the notification of an earlier one.
const notificationTimeout = 3 * time.Second

// mustWaitLocked tells whether a foreign transaction before t is still to be notified
// of. A storage that reads it from its server's log tells of it a little later.
func (o *publisher) mustWaitLocked(t *ticket) bool {
	if !o.subscribed || t.conn == nil || t.tid == 0 || t.after <= o.last || t.overdue {
		if t.timer != nil {
			t.timer.Stop()
		}
		return false
	}
	if t.timer == nil {
		t.timer = time.AfterFunc(notificationTimeout, func() {
			o.mu.Lock()
			defer o.mu.Unlock()
			t.overdue = true
			o.publishReadyLocked()
		})
	}
	return true
}

func (o *publisher) publishLocked(t *ticket) {
	if t.tid <= o.last && t.conn == nil && o.queue.has(t.tid) {
		return // notified of twice, or one of ours
	}
	if t.tid <= o.last {
		o.outOfOrderLocked(t)
		return
	}
	o.last = t.tid
	o.queue.add(t.tid, t.oids)
	o.invalidateLocked(t.tid, t.oids, t.conn)
	if t.conn != nil {
		t.conn.out.publish(t.tid, t.oids, t.reply)
	}
}

// invalidateLocked tells all connections but one.
func (o *publisher) invalidateLocked(tid storage.TID, oids []storage.OID, except *conn) {
	var frames [4]func(*zeowire.Writer) error // made once for all clients of a kind
	notified := false
	for _, c := range o.conns {
		if c == except {
			continue
		}
		i := 0
		switch {
		case c.encoding == zeowire.Msgpack:
			i = 1
		case c.hasVersions():
			i = 3
		case c.encoding == zeowire.Pickle2:
			i = 2
		}
		if frames[i] == nil {
			w := &o.scratch[i]
			w.Reset()
			if err := c.encodeInvalidation(w, tid, oids); err != nil {
				c.close(err)
				continue
			}
			body := w.Bytes()[4:]
			frames[i] = func(w *zeowire.Writer) error { return w.Raw(body) }
		}
		c.out.publish(tid, oids, frames[i])
		notified = true
	}
	if notified {
		o.scheduleFlushLocked()
	}
}

// outOfOrderLocked is for a transaction that a storage told of too late. Clients come
// back and verify their caches; but one whose cache is as new as the storage would
// find nothing to do, and keep the objects of t as they were. So the objects are said
// to have changed with the last transaction, which is the earliest that can be said.
func (o *publisher) outOfOrderLocked(t *ticket) {
	if o.onOutOfOrder != nil {
		o.onOutOfOrder(t.tid, o.last)
	}
	o.queue.reset(o.last)
	o.invalidateLocked(o.last, t.oids, nil)
	for _, c := range o.conns {
		c.closeAfterFlush(errOutOfOrder)
	}
}

// started publishes what became known while the end of the log was looked up: early
// held it back. What the log had already, which ended at last, is left out.
func (o *publisher) started(early *ticket, last storage.TID, queue invalidationQueue) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.first, o.last, o.queue = last, last, queue
	var later []*ticket
	for _, t := range o.pending {
		if t != early && t.tid > o.last {
			later = append(later, t)
		}
	}
	o.pending = later
	o.publishReadyLocked()
}

// withLock runs f while nothing is published.
func (o *publisher) withLock(f func(*publisher)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(o)
}
