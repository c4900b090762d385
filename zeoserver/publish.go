package zeoserver

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file orders the messages that keep client caches consistent.
//
// A client treats a cached revision without an end tid as current until an invalidation names its
// object. It learns of other clients' transactions through invalidateTransaction, and of its own
// through the reply to tpc_finish. Both are called publications here. The invariants are:
//
//  1. Publications are in tid order on every connection. A vote takes a ticket while it holds
//     the storage's commit lock, so tickets are in tid order. Finishes overlap to share an
//     fsync, but a ticket is published only after its predecessors. A foreign transaction,
//     which the storage reports through a notification, is placed by the storage's last tid at
//     each vote, since nothing else commits under that lock. The notification can arrive after
//     the finish, so a ticket waits, for a limited time, until that last tid is published.
//  2. Only finished transactions are published, so a load that begins after a publication
//     sees it.
//  3. A reply that was computed before a publication is not sent unchanged after it (rule R3).
//     A load notes the connection's publication count, its mark, before it calls the storage.
//     It appends its reply under the outbox's lock, which publications also take. If a
//     publication in between changed the object, that tid becomes the revision's end, or the
//     object is reloaded if the request covers that tid. getTid, history and record_iternext
//     are recomputed too (see replyLatest).
//  4. A connection joins before register is answered with the last published tid, so there is
//     no gap between that tid and its first invalidation.
//  5. Conversely, the replies to loadBefore, loadEx, load_ahead, getTid, lastTransaction and
//     getInvalidations contain no tid after the connection's last publication. Clients read at
//     the last tid that they received, but their caches fail if two loads return different
//     current revisions of an object. (Foreign commits to a storage that is not a Notifier are
//     published only if lastTransaction needs them, and loads and getTid do show them.)
//     Other replies can reveal a finished transaction before its publication, because no client
//     caches a current revision from them: those to history, undoLog, undoInfo, record_iternext,
//     iterators, searches and votes, the data of a tid that the client names, and the
//     POSKeyError for an object that the transaction has deleted.
//  6. A publication reaches the outboxes one by one, and each may be sent at once. The connection
//     that acknowledges the commit, the committer's or its gateway's feed, therefore comes last.
//     Replies that vouch for the latest state, including that to ping, are queued under
//     publisher.mu, so they follow every publication that any connection has seen (rule W4).
//
// Lock order: publisher.mu, then outbox.mu. Neither is held across a blocking call.

// ticket is the position of a transaction in the publication order.
type ticket struct {
	after     storage.TID // the storage's last tid at the vote
	conn      *conn       // the committer, or nil for a foreign transaction
	feed      *conn       // of the gateway that has forwarded the finish, or nil
	done      bool
	tid       storage.TID // 0 if nothing was committed
	oids      []storage.OID
	reply     func(w *zeowire.Writer) error // encodes the reply to the committer
	published chan struct{}                 // closed when the ticket leaves the queue; nil if foreign
	previous  chan struct{}                 // published of the preceding vote, or nil
	timer     *time.Timer                   // runs while the ticket waits for a notification
	overdue   bool                          // the timer has expired
}

// publisher publishes the transactions of one storage to its connections.
type publisher struct {
	onOutOfOrder func(tid, last storage.TID)
	onPublish    func(tid storage.TID, oids []storage.OID, committer *conn) // called under mu, before any client is notified
	subscribed   bool                                                       // the storage reports foreign transactions

	unpublished atomic.Int64 // length of pending

	mu      sync.Mutex // guards the fields below
	last    storage.TID
	first   storage.TID // last at startup; notifications up to it are ignored
	pending []*ticket   // votes, and the foreign transactions queued behind them
	conns   []*conn     // in the order in which they joined
	queue   invalidationQueue
	scratch [4]zeowire.Writer
	flusher flusher
	// advanced is closed at the next publication. It is nil unless awaitTID has needed it.
	advanced chan struct{}
}

func newPublisher(queueSize int) *publisher {
	o := &publisher{queue: newInvalidationQueue(queueSize)}
	o.scratch[0].Encoding, o.scratch[1].Encoding, o.scratch[2].Encoding = zeowire.Pickle, zeowire.Msgpack, zeowire.Pickle2
	o.scratch[3].Encoding = zeowire.Pickle2 // for legacy clients with versions
	return o
}

// join adds c and answers its registration with the last published tid.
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

// connections returns the number of clients, not counting gateways.
func (o *publisher) connections() (n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.conns {
		if c.peer == nil {
			n++
		}
	}
	return n
}

func (o *publisher) lastTID() storage.TID {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.last
}

// allConns returns a snapshot of the connections.
func (o *publisher) allConns() []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Clone(o.conns)
}

// voted issues the next ticket. The caller holds the storage's commit lock, and after is the last
// tid under that lock.
func (o *publisher) voted(c *conn, after storage.TID) *ticket {
	o.mu.Lock()
	defer o.mu.Unlock()
	t := &ticket{after: after, conn: c, published: make(chan struct{})}
	for _, earlier := range o.pending {
		if earlier.published != nil { // a foreign ticket is published together with its predecessor
			t.previous = earlier.published
		}
	}
	o.pending = append(o.pending, t)
	o.unpublished.Store(int64(len(o.pending)))
	return t
}

// awaitPending waits until all earlier votes are published, so that their changes can be loaded.
// The caller holds the commit lock, so those transactions are all finishing.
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

// awaitTID waits, at most for limit, until tid is published. Notifications of foreign commits can
// arrive late.
func (o *publisher) awaitTID(ctx context.Context, tid storage.TID, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		o.mu.Lock()
		if o.last >= tid {
			o.mu.Unlock()
			return
		}
		if o.advanced == nil {
			o.advanced = make(chan struct{})
		}
		advanced := o.advanced
		o.mu.Unlock()
		select {
		case <-advanced:
		case <-ctx.Done():
			return
		}
	}
}

// finished publishes t as soon as its predecessors are published, and then appends reply to the
// committer's outbox, which the caller flushes. The publisher takes ownership of oids, which may
// contain duplicates.
func (o *publisher) finished(t *ticket, tid storage.TID, oids []storage.OID, reply func(*zeowire.Writer) error) {
	slices.Sort(oids)
	oids = slices.Compact(oids)
	o.mu.Lock()
	defer o.mu.Unlock()
	t.tid = tid
	t.oids = oids
	t.reply = reply
	t.done = true
	o.publishReadyLocked()
}

// dropped cancels t because nothing was committed or the outcome is unknown.
func (o *publisher) dropped(t *ticket) {
	o.mu.Lock()
	defer o.mu.Unlock()
	t.done = true
	o.publishReadyLocked()
}

// foreign publishes a transaction that did not go through this server.
func (o *publisher) foreign(inv storage.Invalidation) {
	oids := slices.Clone(inv.OIDs)
	slices.Sort(oids)
	o.mu.Lock()
	defer o.mu.Unlock()
	if inv.TID <= o.first || o.queue.has(inv.TID) {
		return // read from the log at startup, or already published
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

// notificationTimeout is how long a commit waits for the notification of an earlier commit.
const notificationTimeout = 3 * time.Second

// mustWaitLocked reports whether t must wait for the notification of an earlier foreign
// transaction. A storage that reads such transactions from a remote log reports them late.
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
		return // a repeated notification, or one of this server's own commit
	}
	if t.tid <= o.last {
		o.outOfOrderLocked(t)
		return
	}
	o.last = t.tid
	if o.advanced != nil {
		close(o.advanced)
		o.advanced = nil
	}
	o.queue.add(t.tid, t.oids)
	if o.onPublish != nil {
		o.onPublish(t.tid, t.oids, t.conn)
	}
	o.invalidateLocked(t.tid, t.oids, t.conn, t.feed)
	if t.conn != nil {
		t.conn.out.publish(t.tid, t.oids, t.reply)
	}
}

// invalidateLocked appends an invalidation to the outboxes of all connections but except, and to that
// of last after the others. Both may be nil.
func (o *publisher) invalidateLocked(tid storage.TID, oids []storage.OID, except, last *conn) {
	var frames [4]func(*zeowire.Writer) error // encoded once for each kind of client
	notified := false
	notify := func(c *conn) {
		if c.peer != nil && !c.wantsInvalidationLocked(tid, oids) {
			return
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
				return
			}
			body := w.Bytes()[4:]
			frames[i] = func(w *zeowire.Writer) error { return w.Raw(body) }
		}
		c.out.publish(tid, oids, frames[i])
		notified = true
	}
	for _, c := range o.conns {
		if c != except && c != last {
			notify(c)
		}
	}
	if last != nil {
		notify(last)
	}
	if notified {
		o.scheduleFlushLocked()
	}
}

// outOfOrderLocked handles a transaction that the storage reported too late. It disconnects all
// clients, so that they verify their caches. But a client whose cache is at the last tid would find
// nothing to verify and keep the stale objects. They are therefore first invalidated with the last
// published tid, which is the earliest tid that can still be sent.
func (o *publisher) outOfOrderLocked(t *ticket) {
	if o.onOutOfOrder != nil {
		o.onOutOfOrder(t.tid, o.last)
	}
	o.queue.reset(o.last)
	o.invalidateLocked(o.last, t.oids, nil, nil)
	for _, c := range o.conns {
		c.closeAfterFlush(errOutOfOrder)
	}
}

// started completes the startup. It removes early, the ticket that held back notifications while
// the log was read up to last, and publishes the notifications after last.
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

// withLock runs f while publications are blocked.
func (o *publisher) withLock(f func(*publisher)) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f(o)
}

// recentPublications remembers the publications of a connection while loads are in progress, for
// invariant 3.
type recentPublications struct {
	seq       uint64 // number of publications so far
	loads     int    // number of loads in progress
	forgotten uint64 // publications up to this number have been evicted
	pubs      []publication
}

type publication struct {
	seq  uint64
	tid  storage.TID
	oids []storage.OID // sorted
}

// maxRecent limits the publications that are remembered for the slowest load.
const maxRecent = 1024

// publish appends a publication without waking the writer. The flusher sends it or, on the
// committer's connection, the goroutine that finishes.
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

// join makes the outbox answer loads as of the publications of ord. The caller holds ord.mu.
func (o *outbox) join(ord *publisher) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.publisher, o.published = ord, ord.last
}

// unpublishedLocked reports whether tid is still to be published on this connection.
func (o *outbox) unpublishedLocked(tid storage.TID) bool {
	return tid > o.published && (o.publisher.subscribed || o.publisher.unpublished.Load() > 0)
}

// isAhead is like unpublishedLocked, and also returns the last publication.
func (o *outbox) isAhead(tid storage.TID) (last storage.TID, ahead bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.published, o.unpublishedLocked(tid)
}

// beginLoad waits for space for a reply, and returns the mark of a load that is about to call the
// storage. Each call must be matched by one endLoadLocked.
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

// changedLocked returns the first publication after mark that changed oid after serial, or 0 if
// there is none. known is false if publications after mark have been evicted.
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

// A publication is appended to all outboxes at once, so that every later reply follows it. But
// writing to hundreds of sockets takes longer than a commit, so a single goroutine, the flusher,
// does that in rounds. The first round after an idle period starts immediately. Later rounds
// contain pauses, which leave CPU time for commits and batch each client's invalidations. The
// flusher exits after a round without new publications. A reply also flushes the publications that
// are queued before it, so the rounds skip a client that is about to get one. They never skip
// a gateway, which passes the publications on to other clients.

const (
	// flushInterval is the pause before each batch of clients. On a slow machine, one invalidation
	// costs the server and the client together about a quarter of this.
	flushInterval = time.Millisecond
	// clientsPerFlush is the usual number of clients in a batch.
	clientsPerFlush = 20
	// maxFlushesPerRound limits the pauses of a round, and thus the delay of an invalidation.
	maxFlushesPerRound = 10
	// maxReplyWait is how long after the last write to a committing client its invalidations wait for
	// the reply to its vote or finish.
	maxReplyWait = 10 * time.Millisecond
)

// flusher is the state of the goroutine that sends publications. It is guarded by publisher.mu.
type flusher struct {
	dirty   bool // there have been publications since the last round began
	running bool
	group   sync.WaitGroup
}

// scheduleFlushLocked makes the flusher send the publications in the outboxes.
func (o *publisher) scheduleFlushLocked() {
	o.flusher.dirty = true
	if !o.flusher.running {
		o.flusher.running = true
		o.flusher.group.Go(o.flushRounds)
	}
}

func (o *publisher) flushRounds() {
	conns := o.nextRound(nil, false)
	for first := true; len(conns) > 0; first = false {
		skipped := false
		pauses := min(max(len(conns)/clientsPerFlush, 1), maxFlushesPerRound)
		perFlush := (len(conns) + pauses - 1) / pauses
		for i, c := range conns {
			if !first && i%perFlush == 0 {
				<-time.After(flushInterval)
			}
			if c.peer == nil && c.committing.Load() > 0 && c.out.canWait(maxReplyWait) {
				skipped = true
			} else {
				c.flushDirect()
			}
		}
		clear(conns)
		conns = o.nextRound(conns[:0], first || skipped)
	}
}

// nextRound appends the connections of the next round to conns, or none if nothing was published
// and again is false. Their order is stable, so that no client waits longer than one round.
func (o *publisher) nextRound(conns []*conn, again bool) []*conn {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.flusher.dirty || again {
		conns = append(conns, o.conns...)
	}
	o.flusher.dirty, o.flusher.running = false, len(conns) > 0
	return conns
}
