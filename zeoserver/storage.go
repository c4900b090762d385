package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/fdlimit"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// servedStorage is a storage and the state that its connections share.
type servedStorage struct {
	name          string
	storage       storage.Storage
	life          *lifetime
	starter       storage.LoadStarter  // nil if the storage has no asynchronous loads
	preparer      storage.Preparer     // nil if the storage cannot prepare transactions
	gateway       gatewayproto.Gateway // nil unless the storage is one; see forward.go
	gateways      gateways
	health        health.Monitor
	publisher     *publisher
	commits       commitQueue
	prestageSlots chan struct{} // semaphore; see maxPrestaging
	stats         stats
	slowCommits   slowCommitLimit
	readAhead     *readAhead
	conflicts     conflictStats
	sizes         sizeCache
	temp          tempDirs
	watchdog      watchdog
	unsubscribe   []func()
}

// stats holds the counters since the server started.
type stats struct {
	loads, stores, commits, forwarded, aborts, active, conflicts, resolved, prepared atomic.Int64

	commitTimes [latency.Phases]latency.Histogram
	loadTimes   latency.Histogram // of a sample
}

// serveStorage prepares s for serving. It subscribes to notifications before it reads the last tid,
// so that no commit is missed.
func serveStorage(ctx context.Context, name string, s storage.Storage, cfg *Config) (*servedStorage, error) {
	st := &servedStorage{
		name:          name,
		storage:       s,
		publisher:     newPublisher(cfg.InvalidationQueueSize),
		commits:       commitQueue{clock: cfg.Clock, shared: make(map[*conn]*queueEntry)},
		prestageSlots: make(chan struct{}, maxPrestaging),
	}
	st.readAhead = new(readAhead)
	st.publisher.onPublish = st.readAhead.published
	st.preparer, _ = storage.Can[storage.Preparer](s)
	st.gateway, _ = s.(gatewayproto.Gateway)
	st.starter, _ = storage.Can[storage.LoadStarter](s)
	logger := cfg.Logger.With("storage", name)
	if st.health = health.Of(s); st.health == nil {
		st.health = logMonitor{logger}
	}
	st.commits.watch.start(&st.commits, st.health)
	st.publisher.onOutOfOrder = func(tid, last storage.TID) {
		logger.Error("late invalidation; all clients must verify their caches", "tid", tid.String(), "last", last.String())
	}
	early := &ticket{} // holds back notifications during startup
	st.publisher.pending = append(st.publisher.pending, early)
	m, mirrored := st.health.(health.Local)
	n, err := storage.Can[storage.Notifier](s)
	if err != nil && mirrored { // it also reports the direct commits whose outcome was unknown at first
		n, err = m, nil
	}
	if err == nil {
		st.publisher.subscribed = true
		st.unsubscribe = append(st.unsubscribe, n.Subscribe(st.publisher.foreign))
	}
	if mirrored {
		st.unsubscribe = append(st.unsubscribe, m.SubscribeDirect(st, st.publisher.foreign), m.SubscribePacks(st.sendSize))
	}
	last, err := s.LastTID(ctx)
	if err != nil {
		st.stop()
		return nil, fmt.Errorf("storage %q: %w", name, err)
	}
	queue := newInvalidationQueue(cfg.InvalidationQueueSize)
	timeout := refillTimeout
	if cfg.Fresh != nil {
		timeout = failoverRefillTimeout
	}
	refillCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if native.Of(s).Exported {
		// The leader of a cluster is rarely behind, and must not wait for a refill, which reads the last transaction however large it is.
		queue.reset(last)
	} else if leader, ok := s.(gatewayproto.QueueSource); !ok || !queue.adopt(leader.Recent(refillCtx, last)) {
		err = queue.refill(ctx, s, last, timeout)
	}
	if err != nil {
		logger.Warn("cannot read recent transactions; clients may have to drop their caches", "err", err)
	}
	st.publisher.started(early, last, queue)
	switch {
	case !st.holdsPython2():
	case cfg.AllowPython2:
		logger.Warn("serving a Python 2 database; Python 3 clients will misread its strings")
	default:
		logger.Warn("serving a Python 2 database to Python 2 clients only")
	}
	return st, nil
}

// committer identifies the server's commits to a mirror, which does not report them back. A gateway
// subscribes in the server's place.
func (st *servedStorage) committer() any {
	if st.gateway != nil {
		return st.gateway
	}
	return st
}

// holdsPython2 reports whether the database was written by Python 2. A Python 3 server would refuse
// to open it.
func (st *servedStorage) holdsPython2() bool {
	h, ok := st.storage.(interface{ Python2() bool })
	return ok && h.Python2()
}

// holdsPython3 reports whether the database is known to have been written by Python 3.
func (st *servedStorage) holdsPython3() bool {
	return st.publisher.lastTID() != 0 && !st.holdsPython2() && st.reportsPython()
}

// reportsPython reports whether the storage knows which Python version wrote it.
func (st *servedStorage) reportsPython() bool {
	return storage.Supports(st.storage, reflect.TypeFor[storage.Python2Holder]())
}

// python2Refusal returns a message that clients recognize with [zeowire.RefusesPython3].
func python2Refusal(name string) string {
	return fmt.Sprintf("storage %s is a Python 2 database, which this Python 3 client would misread and damage; "+
		"convert it with zodbupdate --convert-py3, or set allow-python2-data", name)
}

func (st *servedStorage) stop() {
	st.commits.watch.stop()
	for _, cancel := range st.unsubscribe {
		cancel()
	}
	st.publisher.flusher.group.Wait()
}

// isReadOnly probes the storage, which can become read-only at any time.
func (st *servedStorage) isReadOnly(ctx context.Context, limit time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	tx, err := st.storage.Begin(ctx, storage.Meta{})
	if err != nil {
		_, readOnly := errors.AsType[*storage.ReadOnlyError](err)
		return readOnly
	}
	abort(tx)
	return false
}

// abortTimeout limits an abort on an unresponsive storage.
const abortTimeout = 30 * time.Second

func abort(tx storage.Txn) error {
	ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
	defer cancel()
	return tx.Abort(ctx)
}

func (st *servedStorage) status(s *Server) Status {
	waiting, holder, since := st.commits.state()
	standby := st.standbyStatus()
	status := Status{
		Connections: st.publisher.connections(), Loads: st.stats.loads.Load(), Stores: st.stats.stores.Load(),
		Commits: st.stats.commits.Load() + standby.ForwardedCommits, Aborts: st.stats.aborts.Load(), ActiveTxns: st.stats.active.Load(),
		Conflicts: st.stats.conflicts.Load(), ConflictsResolved: st.stats.resolved.Load(), Waiting: waiting,
		LockedSince: since, Start: s.start, LastTID: st.publisher.lastTID(), Timeout: s.cfg.TransactionTimeout > 0,
		LockHolder: holder.identity(), Failed: st.health.Failed(), Prepared: st.stats.prepared.Load(), ReadAhead: st.readAhead.status(),
		Standby: standby,
	}
	st.stats.addLatencies(&status)
	return status
}

// Each commit sends the storage's size to its client. A local storage returns it immediately. A
// remote one needs a round trip, for which a commit cannot wait, so its clients get a cached size.

const (
	sizeTimeout       = 5 * time.Second       // limits a query
	fastSizeLatency   = 30 * time.Microsecond // up to this latency, every commit queries
	commitSizeTimeout = 20 * time.Millisecond // limits a query that a commit waits for
	maxSizeAge        = time.Second           // age at which a cached size is refreshed
	sizeSamples       = 8                     // the minimum of this many latencies counts
)

// sizeCache holds the last known size of a storage, and the latency of recent queries.
type sizeCache struct {
	mu        sync.Mutex // guards the fields below
	known     [2]int64   // objects, bytes
	updated   time.Time
	latencies [sizeSamples]time.Duration
	queries   int
}

// size queries the number of objects and bytes of the storage. Both are 0 if they are unknown.
func (st *servedStorage) size(ctx context.Context) (objects, bytes int64) {
	return st.sizeWithin(ctx, sizeTimeout)
}

func (st *servedStorage) sizeWithin(ctx context.Context, limit time.Duration) (objects, bytes int64) {
	sizer, err := storage.Can[storage.Sizer](st.storage)
	if err != nil {
		return 0, 0
	}
	lazy := &deadline.LazyContext{Context: ctx, Timeout: limit} // a timer would delay the commit's reply
	defer lazy.Release()
	start := time.Now()
	objects, bytes, err = sizer.Size(lazy)
	end := time.Now()
	s := &st.sizes
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latencies[s.queries%sizeSamples] = end.Sub(start)
	s.queries++
	s.updated = end
	if err == nil {
		s.known = [2]int64{objects, bytes}
	}
	return s.known[0], s.known[1]
}

// recentSize returns the size that a commit reports. If stale is set, the caller should refresh the
// cache after it has replied.
func (st *servedStorage) recentSize(ctx context.Context) (objects, bytes int64, stale bool) {
	s := &st.sizes
	s.mu.Lock()
	if s.queries >= sizeSamples && slices.Min(s.latencies[:]) > fastSizeLatency { // fewer could all be outliers
		defer s.mu.Unlock()
		return s.known[0], s.known[1], time.Since(s.updated) > maxSizeAge
	}
	s.mu.Unlock()
	objects, bytes = st.sizeWithin(ctx, commitSizeTimeout)
	return objects, bytes, false
}

// sizeInfo returns the info message that reports a size.
func sizeInfo(objects, bytes int64) zeowire.Message {
	return zeowire.AsyncCall(zeowire.Info,
		zeowire.Dict(zeowire.Entry("length", zeowire.Int(objects)), zeowire.Entry("size", zeowire.Int(bytes))))
}

// tempDirs holds the directories for temporary files.
type tempDirs struct {
	preferred func() []string // best first
	fallback  string
	disks     *tempdir.Disks
}

func (s *Server) tempDirsOf(name string) tempDirs {
	return tempDirs{func() []string { return s.tempDirs(name) }, s.cfg.TempDir, new(tempdir.Disks)}
}

// create creates a file in the first usable directory. If there is none, it returns all errors.
func (t tempDirs) create(pattern string) (*tempdir.File, error) {
	if err := fdlimit.Check(fdlimit.ClientFile); err != nil {
		return nil, err
	}
	f, err := t.disks.Create(t.preferred(), pattern)
	if f == nil {
		var lastErr error
		f, lastErr = t.disks.Create([]string{t.fallback}, pattern)
		err = errors.Join(err, lastErr)
	}
	if f != nil {
		return f, nil
	}
	return nil, err
}
