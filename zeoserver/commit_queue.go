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

// commitQueue decides which transaction of a storage commits next: first come, first served.
//
// Who has the turn votes, and his client decides. The turn is handed over when the finish begins: the
// next one then waits in the storage's own Vote, which lets it in as soon as it can, so that transactions
// of several clients share a sync.
//
// Most need no turn. They get a promise, see early_vote.go, and several have one at a time. But those are
// like locks that are shared: a turn begins when all promises are kept or given up, and who waits for one
// is not passed (rule A2). Clients that write to several storages vote in the same order in all, so they do not wait
// for each other.
//
// One whose blobs are being copied, see blob.go, keeps its place, and lets others pass but
// for those of its connection.
type commitQueue struct {
	clock func() time.Time
	watch lockWatch

	mu      sync.Mutex // guards the fields below
	holder  *queueEntry
	waiting []*queueEntry
	early   earlyVotes
}

// queueEntry is that of a transaction, from its vote to its end.
type queueEntry struct {
	conn      *conn
	granted   chan struct{} // closed when it has the turn, or a promise
	plans     []storage.Plan
	size      int64  // of what it stores
	ready     bool   // guarded by turn.mu, as all below
	early     bool   // set before got is closed, and not changed then
	packs     uint64 // what the storage's Packs was before its promise
	since     time.Time
	changes   []storage.OID // as promises knows them
	untracked bool          // they are too many to be there
}

// isGranted tells whether the transaction has its turn, or a promise.
func (p *queueEntry) isGranted() bool {
	select {
	case <-p.granted:
		return true
	default:
		return false
	}
}

// join takes the next place in the queue. It does not wait: the reader of a connection
// calls it, so that transactions that come one after the other vote in this order. It
// is followed by wait. One that is not ready lets others pass until then.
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

// wait waits until p, which is ready, has the turn or a promise. An error is ctx's.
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

// handOver follows the vote of p, as its finish begins: the next one may vote. changed are the
// objects that others cannot have until p has ended.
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

// remove follows the end of p, whatever it has.
func (q *commitQueue) remove(p *queueEntry) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.early.redeem(p)
	q.early.untrack(p)
	q.releaseLocked(p)
}

// suspendEarlyVotes follows a promise that could not be kept: there are no others until a vote has succeeded.
func (q *commitQueue) suspendEarlyVotes() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.early.suspended = true
}

func (q *commitQueue) releaseLocked(p *queueEntry) {
	if q.holder == p {
		q.holder = nil
	} else if i := slices.Index(q.waiting, p); i >= 0 { // others of its connection may have waited for it
		q.waiting = slices.Delete(q.waiting, i, i+1)
	}
	q.admitLocked()
}

// admitLocked lets in who can come now: all that get a promise, up to the first one that needs the turn.
// Nobody comes who is not ready, or behind one of his connection.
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

	mu      sync.Mutex // guards the fields below; taken before turn.mu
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
