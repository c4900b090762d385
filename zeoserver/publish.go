package zeoserver

import (
	"cmp"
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
//     getTid, history and record_iternext are computed again, too (load.go).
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

// How an outbox knows what was published since a load began: invariant 3 of publish.go.

// recentPublications is what an outbox remembers of publications, while loads are under way.
type recentPublications struct {
	seq       uint64 // publications so far
	loads     int    // under way
	forgotten uint64 // publications up to this one are forgotten
	pubs      []publication
}

type publication struct {
	seq  uint64
	tid  storage.TID
	oids []storage.OID // sorted
}

// maxRecent bounds what is remembered for the slowest load.
const maxRecent = 1024

// publish appends a publication. It is sent by the order's teller, or, if it is the
// committer's own, by who finishes.
func (o *outbox) publish(tid storage.TID, oids []storage.OID, encode func(*zeowire.Writer) error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if encode != nil {
		if ok, err := o.pushLocked(encode); !ok || err != nil {
			o.closeLocked()
			return
		}
	}
	o.published = tid
	r := &o.recent
	r.seq++
	if r.loads == 0 {
		return
	}
	if len(r.pubs) == maxRecent {
		n := copy(r.pubs, r.pubs[maxRecent/2:])
		r.forgotten = r.pubs[0].seq - 1
		clear(r.pubs[n:])
		r.pubs = r.pubs[:n]
	}
	r.pubs = append(r.pubs, publication{r.seq, tid, oids})
}

// join has the loads of this connection answered as of what ord has published. Its mu is held.
func (o *outbox) join(ord *publisher) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.publisher, o.published = ord, ord.last
}

// unpublishedLocked tells whether a transaction is still to be published on this connection.
func (o *outbox) unpublishedLocked(tid storage.TID) bool {
	return tid > o.published && (o.publisher.subscribed || o.publisher.unpublished.Load() > 0)
}

// beginLoad returns the mark of a load that asks the storage from now on, when there
// is room for its answer. Each is followed by one endLoadLocked.
func (o *outbox) beginLoad() (mark uint64) {
	o.lockWhenBelow(o.replyLimit(), 0)
	defer o.mu.Unlock()
	o.recent.loads++
	return o.recent.seq
}

func (o *outbox) endLoad() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.endLoadLocked()
}

func (o *outbox) endLoadLocked() {
	r := &o.recent
	r.loads--
	if r.loads == 0 && len(r.pubs) > 0 {
		clear(r.pubs)
		r.pubs = r.pubs[:0]
	}
}

// changedLocked returns the first publication after mark that changed oid after
// serial, 0 if there is none. known is false if it cannot be told.
func (r *recentPublications) changedLocked(mark uint64, oid storage.OID, serial storage.TID) (tid storage.TID, known bool) {
	if mark == r.seq {
		return 0, true
	}
	if mark < r.forgotten {
		return 0, false
	}
	i, _ := slices.BinarySearchFunc(r.pubs, mark+1, func(p publication, seq uint64) int { return cmp.Compare(p.seq, seq) })
	for _, p := range r.pubs[i:] {
		if p.tid <= serial {
			continue
		}
		if _, found := slices.BinarySearch(p.oids, oid); found {
			return p.tid, true
		}
	}
	return 0, true
}

// When clients are told of what others commit.
//
// A publication is appended to the outboxes of all connections at once, see publish.go, so
// that whatever a client asks is answered after it. But to write to hundreds of clients
// takes longer than a commit. So one goroutine does it for all, in rounds. The first
// publication after a while leaves at once. From then on there are pauses within each round,
// so that commits go on beside it, and a client gets together what has come since its last
// turn. A round in which nothing has come is the last one. An answer takes with it what waits
// for its client.

const (
	// flushInterval is the pause before some clients are told. To be told of something costs server and
	// client a quarter of that time together, on a slow machine.
	flushInterval = time.Millisecond
	// clientsPerFlush is how many there are for each pause, if it has not to be more.
	clientsPerFlush = 20
	// maxFlushesPerRound is how many pauses a round has at most, and so bounds how much later
	// clients hear of a commit.
	maxFlushesPerRound = 10
)

// flusher writes to the connections of an order; its mu guards the fields.
type flusher struct {
	dirty   bool           // was appended since the last round began
	running bool           // the goroutine
	group   sync.WaitGroup // of the goroutine
}

// scheduleFlushLocked has the connections told of what was appended to their outboxes.
func (o *publisher) scheduleFlushLocked() {
	o.flusher.dirty = true
	if !o.flusher.running {
		o.flusher.running = true
		o.flusher.group.Go(o.flushRounds)
	}
}

func (o *publisher) flushRounds() {
	conns := o.nextRound(nil)
	for _, c := range conns {
		c.flushDirect()
	}
	for len(conns) > 0 {
		pauses := min(max(len(conns)/clientsPerFlush, 1), maxFlushesPerRound)
		perFlush := (len(conns) + pauses - 1) / pauses
		for i, c := range conns {
			if i%perFlush == 0 {
				<-time.After(flushInterval)
			}
			c.flushDirect()
		}
		clear(conns)
		conns = o.nextRound(conns[:0])
	}
}

// nextRound appends the connections of the next round to conns; none if there is no news. They
// have the same order each time, so that none waits for longer than a round.
func (o *publisher) nextRound(conns []*conn) []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.flusher.dirty {
		conns = append(conns, o.conns...)
	}
	o.flusher.dirty, o.flusher.running = false, len(conns) > 0
	return conns
}
