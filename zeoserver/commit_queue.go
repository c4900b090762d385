package zeoserver

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
)

// commitQueue is the server's commit lock for one storage. It admits transactions in FIFO order.
//
// A transaction holds the lock from its vote until its finish begins. The next one then waits in
// the storage's own Vote, which admits it as soon as possible, so that commits of several clients
// share an fsync.
//
// Prepared transactions (see prepare.go) hold the lock in shared mode. The exclusive lock is granted
// only when all of them are finishing or aborted, and a transaction that waits for it is not
// overtaken (rule A2). Clients that write to several storages vote in the same order in all of
// them, and a finish waits for no other client, so they cannot deadlock.
//
// A transaction that is prestaging blobs keeps its position, but transactions of other connections
// may pass it.
//
// After a failover, reservations stand for the votes that held the lock at the lost leader. While
// there is one, only those votes get the lock (rule W13).
type commitQueue struct {
	clock func() time.Time
	watch lockWatch

	mu      sync.Mutex // guards the fields below
	holder  *queueEntry
	waiting []*queueEntry
	shared  map[*conn]*queueEntry // holders of the shared lock
	joined  uint64

	reservations []*queueEntry // the oldest first
	overtaken    bool          // a vote without a reservation has had the lock in this term
}

// queueEntry represents a transaction in the queue, from its vote until its finish begins. After
// join, its fields change with commitQueue.mu held.
type queueEntry struct {
	conn      *conn
	granted   chan struct{} // closed when the lock is granted
	shared    bool          // the mode of the lock; changed only by the voting goroutine
	ready     bool
	reserved  bool        // it repeats a vote that has a reservation
	preparing atomic.Bool // it is waiting for the storage to prepare it
	number    uint64      // position in the order of arrival
	since     time.Time   // when the lock was granted; zero before

	client     clientName
	arrived    time.Time     // of its vote
	blocker    clientName    // the holder for which it has waited longest, or zero
	blockedFor time.Duration // by that holder
}

// join appends p to the queue without blocking. The reader calls it, so the transactions of a
// connection vote in the order of their arrival. The caller must then call wait; until it does, an
// entry that is not ready can be passed.
func (q *commitQueue) join(p *queueEntry) {
	p.granted = make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.joined++
	p.number = q.joined
	q.insertLocked(p)
}

// upgrade exchanges the shared lock of p for a request for the exclusive one, at the position of
// its arrival. The caller must then call wait.
func (q *commitQueue) upgrade(p *queueEntry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.shared, p.conn)
	q.noteReleaseLocked(p)
	p.shared, p.granted, p.since = false, make(chan struct{}), time.Time{}
	q.insertLocked(p)
}

func (q *commitQueue) insertLocked(p *queueEntry) {
	i := len(q.waiting)
	for i > 0 && q.waiting[i-1].number > p.number {
		i--
	}
	q.waiting = slices.Insert(q.waiting, i, p)
	q.admitLocked()
	if len(q.waiting) > 0 || len(q.shared) > 1 {
		q.watch.arm()
	}
}

// wait marks p as ready and blocks until it is granted or ctx is done.
func (q *commitQueue) wait(ctx context.Context, p *queueEntry) error {
	select {
	case <-p.granted:
		return nil
	default:
	}
	q.mu.Lock()
	if !p.ready {
		p.ready = true
		q.admitLocked()
	}
	q.mu.Unlock()
	select {
	case <-p.granted:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// remove releases the lock of p, or withdraws its request. It may be called repeatedly.
func (q *commitQueue) remove(p *queueEntry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.holder == p:
		q.holder = nil
		q.noteReleaseLocked(p)
	case q.shared[p.conn] == p:
		delete(q.shared, p.conn)
		q.noteReleaseLocked(p)
	case p.since.IsZero(): // may unblock later entries of its connection
		q.waiting = slices.DeleteFunc(q.waiting, func(w *queueEntry) bool { return w == p })
	}
	q.admitLocked()
}

// noteReleaseLocked makes p the blocker of the waiting entries that no other holder has delayed as long.
func (q *commitQueue) noteReleaseLocked(p *queueEntry) {
	if len(q.waiting) == 0 {
		return
	}
	now := q.clock()
	held := now.Sub(p.since)
	for _, w := range q.waiting {
		if blocked := min(held, now.Sub(w.arrived)); w.ready && blocked > w.blockedFor {
			w.blocker, w.blockedFor = p.client, blocked
		}
	}
}

// blockerOf returns the client for which p has waited longest, or zero.
func (q *commitQueue) blockerOf(p *queueEntry) clientName {
	q.mu.Lock()
	defer q.mu.Unlock()
	return p.blocker
}

// reserve adds a reservation on behalf of c, which may be nil. It fails if it comes too late.
func (q *commitQueue) reserve(c *conn) (release func(), ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.overtaken {
		return func() {}, false
	}
	p := &queueEntry{conn: c, since: q.clock()}
	q.reservations = append(q.reservations, p)
	return func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.reservations = slices.DeleteFunc(q.reservations, func(other *queueEntry) bool { return other == p })
		q.admitLocked()
	}, true
}

// endTerm allows reservations again. The queue is empty.
func (q *commitQueue) endTerm() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.overtaken = false
}

// admitLocked grants the lock in queue order, up to the first entry that needs it exclusively. It
// skips entries that are not ready, and those behind a reservation or another entry of the same
// connection.
func (q *commitQueue) admitLocked() {
	for i := 0; q.holder == nil && i < len(q.waiting); {
		p := q.waiting[i]
		switch {
		case !p.ready || !p.reserved && len(q.reservations) > 0 || p.shared && q.shared[p.conn] != nil ||
			slices.ContainsFunc(q.waiting[:i], func(before *queueEntry) bool { return before.conn == p.conn }):
			i++
			continue
		case p.shared:
			q.shared[p.conn] = p
		case len(q.shared) > 0:
			return
		default:
			q.holder = p
		}
		q.waiting = slices.Delete(q.waiting, i, i+1)
		p.since, q.overtaken = q.clock(), q.overtaken || !p.reserved
		close(p.granted)
	}
}

// grantedAt returns when p got the lock, or the zero time if it is waiting.
func (q *commitQueue) grantedAt(p *queueEntry) time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return p.since
}

// state returns how many votes wait, and which connection has held the lock longest, since when.
// holder is nil if the lock is free.
func (q *commitQueue) state() (waiting int, holder *conn, since time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting = len(q.waiting)
	p := q.holder
	if len(q.reservations) > 0 {
		p = q.reservations[0]
	}
	for _, s := range q.shared {
		if p == nil || s.since.Before(p.since) {
			p = s
		}
		if s.preparing.Load() {
			waiting++
		}
	}
	if p == nil {
		return waiting, nil, time.Time{}
	}
	if p.preparing.Load() {
		waiting--
	}
	return waiting, p.conn, p.since
}

// WarningCommitLock is the kind of the warning that the server raises on a mirror when one
// client has held the commit lock for 30 s and others wait. For other storages it is only logged.
const WarningCommitLock = "commit-lock-held"

const (
	lockWarnAfter = 30 * time.Second
	lockPoll      = time.Second
)

// logMonitor is the [health.Monitor] of a storage that is not a mirror. It only logs warnings.
type logMonitor struct{ logger *slog.Logger }

func (logMonitor) Failed() bool                  { return false }
func (logMonitor) Readable(string) bool          { return false }
func (logMonitor) Removals() []*removals.Removal { return nil }

func (l logMonitor) Warn(kind, message, hint string, _ time.Time) {
	l.logger.Warn("warning raised", "kind", kind, "reason", message, "hint", hint)
}

func (l logMonitor) Clear(kind string) { l.logger.Info("warning cleared", "kind", kind) }

// lockWatch raises and clears WarningCommitLock. Its timer runs only while votes wait.
type lockWatch struct {
	queue  *commitQueue
	health health.Monitor
	timer  *time.Timer
	armed  atomic.Bool

	mu      sync.Mutex // guards the fields below; taken before commitQueue.mu
	warned  time.Time  // when the reported client took the lock; zero without a warning
	stopped bool
}

func (w *lockWatch) start(q *commitQueue, monitor health.Monitor) {
	w.queue, w.health = q, monitor
	w.timer = time.AfterFunc(lockWarnAfter, w.check)
	w.timer.Stop()
}

// arm schedules a check. It takes no lock.
func (w *lockWatch) arm() {
	if !w.armed.Load() && w.armed.CompareAndSwap(false, true) {
		w.timer.Reset(lockPoll)
	}
}

func (w *lockWatch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.stopped {
		return
	}
	w.armed.Store(false)
	waiting, holder, since := w.queue.state()
	if waiting > 0 {
		w.arm()
	}
	if waiting == 0 || holder == nil || w.queue.clock().Sub(since) < lockWarnAfter {
		w.clearLocked()
		return
	}
	if since.Equal(w.warned) {
		return
	}
	w.clearLocked() // it named another transaction
	w.warned = since
	// A warning can be read without a token, so only the log names the client.
	holder.logger().Warn("client blocks the commits of others", "since", since)
	w.health.Warn(WarningCommitLock,
		"a client has held the commit lock for more than "+lockWarnAfter.String()+" while other clients are waiting",
		"set transaction-timeout in <zeo> to abort such transactions automatically; to find the client, run: zeoraid clients", since)
}

func (w *lockWatch) clearLocked() {
	if !w.warned.IsZero() {
		w.warned = time.Time{}
		w.health.Clear(WarningCommitLock)
	}
}

func (w *lockWatch) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopped = true
	w.timer.Stop()
	w.clearLocked()
}

// identity returns the client's address and label, or "" for a nil conn.
func (c *conn) identity() string {
	if c == nil {
		return ""
	}
	text := c.nc.RemoteAddr().String()
	if label, _ := c.label.Load().(string); label != "" {
		text += " (label " + strconv.Quote(label) + ")"
	}
	return text
}
