package zeoserver

import (
	"log/slog"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/health"
)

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
