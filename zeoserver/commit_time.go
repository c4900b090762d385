package zeoserver

import (
	"cmp"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// This file measures the phases of commits, and logs those that were slow. Only the server that commits does
// that, and not the standby or proxy that has forwarded the transaction.

const (
	slowCommit = time.Second
	// maxSlowCommits limits the log lines of a storage in each slowCommitPeriod.
	maxSlowCommits   = 10
	slowCommitPeriod = time.Minute
)

// commitTimes divides a transaction's time since its first vote into phases. It is used by the goroutine that
// votes, and then by the one that ends the transaction.
type commitTimes struct {
	phases [latency.Phases]time.Duration
	total  time.Duration
}

// startTiming records the client and the size of t at its first vote, before t joins the commit queue.
func (t *txn) startTiming() {
	t.entry.client, t.entry.arrived = clientName{conn: t.c}, t.trace.voted
	if origin := t.route.origin; origin != nil {
		t.entry.client.forwarded = origin.Client
	}
	buffered := t.c.srv.cfg.StageMemoryBytes - t.log.memoryLeft
	t.trace.bytes += buffered - int64(len(t.log.ops)+t.log.spilled)*opCost
	t.trace.blobs = len(t.log.blobs)
}

// endPhase adds the time since the end of the previous phase to p. A phase can occur several times.
func (t *txn) endPhase(p latency.Phase) {
	times := &t.trace.times
	took := max(0, t.c.srv.cfg.Clock().Sub(t.trace.voted)-times.total)
	times.phases[p] += took
	times.total += took
}

// countCommit adds a transaction that has just finished to the statistics.
func (t *txn) countCommit() {
	stats := &t.c.store.stats
	t.endPhase(latency.Finish)
	for p, took := range t.trace.times.phases {
		stats.commitTimes[p].Observe(took)
	}
	stats.commits.Add(1)
}

// addLatencies completes status.
func (s *stats) addLatencies(status *Status) {
	served := latency.Of(status)
	served.Loads = s.loadTimes.Counts()
	for p := range s.commitTimes {
		served.Commits[p] = s.commitTimes[p].Counts()
		status.CommitTime += served.Commits[p].Sum
	}
}

// logIfSlow logs a committed transaction that has taken too long. It omits the user and the description, which
// can be personal data.
func (t *txn) logIfSlow(tid storage.TID) {
	st, times := t.c.store, &t.trace.times
	if times.total <= slowCommit || native.Of(st.storage).Exported { // the leader logs the commits of an exported backend
		return
	}
	suppressed, ok := st.slowCommits.admit(t.c.srv.cfg.Clock(), times.total)
	if !ok {
		return
	}
	attrs := []any{"storage", st.name, "tid", tid.String(), "client", t.entry.client.String(), "took", times.total.Round(time.Millisecond)}
	for p, took := range times.phases {
		attrs = append(attrs, latency.Phase(p).String()+"_time", took.Round(time.Millisecond))
	}
	attrs = append(attrs, "objects", len(t.changed), "blobs", t.trace.blobs, "bytes", t.trace.bytes)
	if blocker := st.commits.blockerOf(t.entry); blocker.conn != nil {
		attrs = append(attrs, "waited_for", blocker.String())
	}
	if suppressed > 0 {
		attrs = append(attrs, "suppressed", suppressed)
	}
	t.c.srv.cfg.Logger.Info("slow commit", attrs...)
}

// clientName identifies the client of a transaction.
type clientName struct {
	conn      *conn
	forwarded string // the client of the standby or proxy that conn belongs to, if it does
}

// String returns the client's label, or else its address.
func (n clientName) String() string { return cmp.Or(clipped(n.forwarded), n.conn.shortName()) }

// slowCommitLimit limits the rate at which slow commits are logged.
type slowCommitLimit struct {
	mu         sync.Mutex // guards the fields below
	start      time.Time  // of the period
	logged     int
	slowest    time.Duration // of those logged
	suppressed int           // since the last one that was logged
}

// admit reports whether to log a commit, and how many were suppressed before it. One that is twice as slow as all
// that were logged in the period exceeds the limit, so that many slow commits do not hide a stall.
func (l *slowCommitLimit) admit(now time.Time, took time.Duration) (suppressed int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.start) >= slowCommitPeriod {
		l.start, l.logged, l.slowest = now, 0, 0
	}
	if l.logged >= maxSlowCommits && took < 2*l.slowest {
		l.suppressed++
		return 0, false
	}
	l.logged++
	l.slowest = max(l.slowest, took)
	suppressed, l.suppressed = l.suppressed, 0
	return suppressed, true
}
