package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/fdlimit"
	"github.com/zeoraid/raidstorage/internal/health"
	"github.com/zeoraid/raidstorage/internal/tempdir"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// servedStorage is one storage with what its connections share.
type servedStorage struct {
	name          string
	storage       storage.Storage
	starter       storage.LoadStarter // the storage, if it is one; else nil
	health        health.Monitor
	publisher     *publisher
	commits       commitQueue
	prestageSlots chan struct{} // a slot for each transaction with blobs in storage, see blob.go
	stats         stats
	sizes         sizeCache
	temp          tempDirs
	watchdog      watchdog
	unsubscribe   func() // of the subscription, nil if there is none
}

// stats count since the server started.
type stats struct {
	loads, stores, commits, aborts, active, conflicts, resolved atomic.Int64
}

// serveStorage prepares s: it subscribes to its notifications before it looks where
// the log ends, so that nothing is missed.
func serveStorage(ctx context.Context, name string, s storage.Storage, cfg *Config) (*servedStorage, error) {
	st := &servedStorage{name: name, storage: s, publisher: newPublisher(cfg.InvalidationQueueSize), commits: commitQueue{clock: cfg.Clock, early: newEarlyVotes(s, cfg)}, prestageSlots: make(chan struct{}, maxPrestaged)}
	st.starter, _ = storage.Can[storage.LoadStarter](s)
	st.temp = tempDirs{append(slices.Clone(cfg.TempDirs[name]), cfg.TempDir), new(tempdir.Disks)}
	logger := cfg.Logger.With("storage", name)
	if st.health = health.Of(s); st.health == nil {
		st.health = logMonitor{logger}
	}
	st.commits.watch.start(&st.commits, st.health)
	st.publisher.onOutOfOrder = func(tid, last storage.TID) {
		logger.Error("late invalidation; all clients must verify their caches", "tid", tid.String(), "last", last.String())
	}
	early := &ticket{} // holds back what is notified meanwhile
	st.publisher.pending = append(st.publisher.pending, early)
	if n, err := storage.Can[storage.Notifier](s); err == nil {
		st.publisher.subscribed = true
		st.unsubscribe = n.Subscribe(st.publisher.foreign)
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
	if err := queue.refill(refillCtx, s, last); err != nil {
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

// holdsPython2 tells whether the records are of Python 2. Python 3's own server does not open
// such a file.
func (st *servedStorage) holdsPython2() bool {
	h, ok := st.storage.(interface{ Python2() bool })
	return ok && h.Python2()
}

// holdsPython3 tells whether the records are known to be of Python 3.
func (st *servedStorage) holdsPython3() bool {
	return st.publisher.lastTID() != 0 && !st.holdsPython2() && st.reportsPython()
}

// reportsPython tells whether the storage knows which Python wrote it.
func (st *servedStorage) reportsPython() bool {
	return storage.Supports(st.storage, reflect.TypeFor[storage.Python2Holder]())
}

func python2Refusal(name string) string {
	return fmt.Sprintf("storage %s is a Python 2 database, which this Python 3 client would misread and damage; "+
		"convert it with zodbupdate --convert-py3, or set allow-python2-data", name)
}

func (st *servedStorage) stop() {
	st.commits.watch.stop()
	if st.unsubscribe != nil {
		st.unsubscribe()
	}
	st.publisher.flusher.group.Wait()
}

// isReadOnly asks the storage, as it may become so.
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

// abortTimeout bounds an abort of a storage that does not answer.
const abortTimeout = 30 * time.Second

func abort(tx storage.Txn) error {
	ctx, cancel := context.WithTimeout(context.Background(), abortTimeout)
	defer cancel()
	return tx.Abort(ctx)
}

func (st *servedStorage) status(s *Server) Status {
	waiting, holder, since := st.commits.state()
	return Status{
		Connections: st.publisher.connections(), Loads: st.stats.loads.Load(), Stores: st.stats.stores.Load(),
		Commits: st.stats.commits.Load(), Aborts: st.stats.aborts.Load(), ActiveTxns: st.stats.active.Load(),
		Conflicts: st.stats.conflicts.Load(), ConflictsResolved: st.stats.resolved.Load(), Waiting: waiting,
		LockedSince: since, Start: s.start, LastTID: st.publisher.lastTID(), Timeout: s.cfg.TransactionTimeout > 0,
		LockHolder: holder.identity(), Failed: st.health.Failed(),
	}
}

// Each commit tells its client the size of the storage. A storage in this process
// knows it at once. One behind a network asks for it, which no commit can wait for: its
// clients are told what was known a moment ago.

const (
	sizeTimeout       = 5 * time.Second       // bounds one question
	fastSizeLatency   = 30 * time.Microsecond // what one takes that every commit may ask
	commitSizeTimeout = 20 * time.Millisecond // bounds a question that a commit waits for
	maxSizeAge        = time.Second           // of what is told, if it takes longer
	sizeSamples       = 8                     // the quickest of so many counts, as any may be disturbed
)

// sizeCache is what is known of a storage's size.
type sizeCache struct {
	mu        sync.Mutex // guards the fields below
	known     [2]int64   // objects, bytes
	updated   time.Time  // when known was
	latencies [sizeSamples]time.Duration
	queries   int // of questions
}

// size asks for the number of objects and the bytes of the storage, 0 if unknown.
func (st *servedStorage) size(ctx context.Context) (objects, bytes int64) {
	return st.sizeWithin(ctx, sizeTimeout)
}

func (st *servedStorage) sizeWithin(ctx context.Context, limit time.Duration) (objects, bytes int64) {
	sizer, err := storage.Can[storage.Sizer](st.storage)
	if err != nil {
		return 0, 0
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	start := time.Now()
	objects, bytes, err = sizer.Size(ctx)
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

// recentSize is what commits tell. If it is old, stale says that it is time to ask,
// when the client has its answer.
func (st *servedStorage) recentSize(ctx context.Context) (objects, bytes int64, stale bool) {
	s := &st.sizes
	s.mu.Lock()
	if s.queries >= sizeSamples && slices.Min(s.latencies[:]) > fastSizeLatency { // before, chance may have slowed all
		defer s.mu.Unlock()
		return s.known[0], s.known[1], time.Since(s.updated) > maxSizeAge
	}
	s.mu.Unlock()
	objects, bytes = st.sizeWithin(ctx, commitSizeTimeout)
	return objects, bytes, false
}

// sizeInfo is the call info.
func sizeInfo(objects, bytes int64) zeowire.Message {
	return zeowire.AsyncCall(zeowire.Info,
		zeowire.Dict(zeowire.Entry("length", zeowire.Int(objects)), zeowire.Entry("size", zeowire.Int(bytes))))
}

// tempDirs are directories for files on their way, in the order of preference. The last one is for when there is no other.
type tempDirs struct {
	dirs  []string
	disks *tempdir.Disks
}

// create makes a file in the first directory where that works. The error is that of all.
func (t tempDirs) create(pattern string) (*os.File, error) {
	if err := fdlimit.Check(fdlimit.ClientFile); err != nil {
		return nil, err
	}
	last := len(t.dirs) - 1
	f, err := t.disks.Create(t.dirs[:last], pattern)
	if f == nil {
		var lastErr error
		f, lastErr = t.disks.Create(t.dirs[last:], pattern)
		err = errors.Join(err, lastErr)
	}
	if f != nil {
		return f, nil
	}
	return nil, err
}
