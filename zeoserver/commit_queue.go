package zeoserver

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/health"
	"github.com/zeoraid/raidstorage/storage"
)

// commitQueue is the server's commit lock for one storage. It admits transactions in FIFO order.
//
// A transaction holds the lock from its vote until its finish begins. The next one then waits in
// the storage's own Vote, which admits it as soon as possible, so that commits of several clients
// share an fsync.
//
// Early votes (see early_vote.go) hold the lock in shared mode. The exclusive lock is granted only
// when all early votes have been redeemed or aborted, and a transaction that waits for it is not
// overtaken (rule A2). Clients that write to several storages vote in the same order in all of
// them, so they cannot deadlock.
//
// A transaction that is prestaging blobs keeps its position, but transactions of other connections
// may pass it.
type commitQueue struct {
	clock func() time.Time
	watch lockWatch

	mu      sync.Mutex // guards the fields below
	holder  *queueEntry
	waiting []*queueEntry
	early   earlyVotes
}

// queueEntry represents a transaction in the queue, from its vote to its end.
type queueEntry struct {
	conn      *conn
	granted   chan struct{} // closed when the lock or an early vote is granted
	plans     []storage.Plan
	size      int64  // estimated bytes that the transaction stores
	ready     bool   // this and the fields below are guarded by commitQueue.mu
	early     bool   // set before granted is closed, then immutable
	packs     uint64 // the storage's pack counter before the early vote
	since     time.Time
	changes   []storage.OID // the objects counted in earlyVotes.changed
	untracked bool          // it changes too many objects to count them
}

// isGranted reports whether the transaction has the lock or an early vote.
func (p *queueEntry) isGranted() bool {
	select {
	case <-p.granted:
		return true
	default:
		return false
	}
}

// join appends p to the queue without blocking. The reader calls it, so the transactions of a
// connection vote in the order of their arrival. The caller must then call wait; until it does, an
// entry that is not ready can be passed.
func (q *commitQueue) join(p *queueEntry) {
	p.granted = make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, p)
	q.admitLocked()
	if len(q.waiting) > 0 {
		q.watch.arm()
	}
}

// wait marks p as ready and blocks until it is granted or ctx is done.
func (q *commitQueue) wait(ctx context.Context, p *queueEntry) error {
	if p.isGranted() {
		return nil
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

// handOver lets the next transaction vote, because the finish of p begins. No early vote on the
// changed objects is granted until p is removed.
func (q *commitQueue) handOver(p *queueEntry, changed []storage.OID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if p.early {
		q.early.redeem(p)
	} else {
		q.early.track(p, changed)
	}
	q.releaseLocked(p)
}

// remove releases whatever p holds when its transaction ends.
func (q *commitQueue) remove(p *queueEntry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.early.redeem(p)
	q.early.untrack(p)
	q.releaseLocked(p)
}

// suspendEarlyVotes is called when an early vote could not be redeemed. Early votes resume after a
// real vote has succeeded.
func (q *commitQueue) suspendEarlyVotes() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.early.suspended = true
}

func (q *commitQueue) releaseLocked(p *queueEntry) {
	if q.holder == p {
		q.holder = nil
	} else if i := slices.Index(q.waiting, p); i >= 0 { // may unblock later entries of its connection
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
	q.admitLocked()
}

// admitLocked grants early votes in queue order, up to the first entry that needs the exclusive
// lock. It skips entries that are not ready, and those behind a waiting entry of the same
// connection.
func (q *commitQueue) admitLocked() {
	for i := 0; q.holder == nil && i < len(q.waiting); {
		p := q.waiting[i]
		if !p.ready || slices.ContainsFunc(q.waiting[:i], func(before *queueEntry) bool { return before.conn == p.conn }) {
			i++
			continue
		}
		if p.early = q.early.grant(p); !p.early {
			if len(q.early.open) > 0 {
				return
			}
			q.holder = p
		}
		q.waiting = slices.Delete(q.waiting, i, i+1)
		p.since = q.clock()
		close(p.granted)
	}
}

// state returns how many votes wait, and which connection has held the lock since when. An
// early vote counts as holding it while others wait. holder is nil if the lock is free.
func (q *commitQueue) state() (waiting int, holder *conn, since time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	p := q.holder
	if p == nil && len(q.waiting) > 0 {
		p = q.early.oldest()
	}
	if p == nil {
		return len(q.waiting), nil, time.Time{}
	}
	return len(q.waiting), p.conn, p.since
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

func (logMonitor) Failed() bool { return false }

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
	w.health.Warn(WarningCommitLock,
		"client "+holder.identity()+" has held the commit lock for more than "+lockWarnAfter.String()+" while other clients are waiting",
		"restart that client if it is hung; set transaction-timeout in <zeo> to abort such transactions automatically", since)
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
