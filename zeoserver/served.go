package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/health"
	"github.com/zeoraid/raidstorage/internal/tempdir"
	"github.com/zeoraid/raidstorage/storage"
)

// served is one storage with what its connections share.
type served struct {
	name     string
	storage  storage.Storage
	starter  storage.LoadStarter // the storage, if it is one; else nil
	health   health.Monitor
	order    *order
	turn     turn
	taking   chan struct{} // a slot for each transaction with blobs in storage, see blob_take.go
	stats    stats
	sizes    sizes
	temp     tempDirs
	watchdog watchdog
	cancel   func() // of the subscription, nil if there is none
}

// stats count since the server started.
type stats struct {
	loads, stores, commits, aborts, active, conflicts, resolved atomic.Int64
}

// serveStorage prepares s: it subscribes to its notifications before it looks where
// the log ends, so that nothing is missed.
func serveStorage(ctx context.Context, name string, s storage.Storage, cfg *Config) (*served, error) {
	st := &served{name: name, storage: s, order: newOrder(cfg.InvalidationQueueSize), turn: turn{clock: cfg.Clock, promises: newPromises(s, cfg)}, taking: make(chan struct{}, maxTaking)}
	st.starter, _ = storage.Can[storage.LoadStarter](s)
	st.temp = tempDirs{append(slices.Clone(cfg.TempDirs[name]), cfg.TempDir), new(tempdir.Disks)}
	logger := cfg.Logger.With("storage", name)
	if st.health = health.Of(s); st.health == nil {
		st.health = logMonitor{logger}
	}
	st.turn.watch.start(&st.turn, st.health)
	st.order.onDisorder = func(tid, last storage.TID) {
		logger.Error("late invalidation; all clients must verify their caches", "tid", tid.String(), "last", last.String())
	}
	early := &ticket{} // holds back what is notified meanwhile
	st.order.pending = append(st.order.pending, early)
	if n, err := storage.Can[storage.Notifier](s); err == nil {
		st.order.notified = true
		st.cancel = n.Subscribe(st.order.foreign)
	}
	last, err := s.LastTID(ctx)
	if err != nil {
		st.stop()
		return nil, fmt.Errorf("storage %q: %w", name, err)
	}
	queue := newQueue(cfg.InvalidationQueueSize)
	patience := refillTime
	if cfg.Fresh != nil {
		patience = takeOverRefill
	}
	soon, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if err := queue.refill(soon, s, last); err != nil {
		logger.Warn("cannot read recent transactions; clients may have to drop their caches", "err", err)
	}
	st.order.started(early, last, queue)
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
func (st *served) holdsPython2() bool {
	h, ok := st.storage.(interface{ Python2() bool })
	return ok && h.Python2()
}

// holdsPython3 tells whether the records are known to be of Python 3.
func (st *served) holdsPython3() bool {
	return st.order.lastTID() != 0 && !st.holdsPython2() && st.tellsPython()
}

// tellsPython tells whether the storage knows which Python wrote it.
func (st *served) tellsPython() bool {
	return storage.Supports(st.storage, reflect.TypeFor[storage.Python2Holder]())
}

func python2Refusal(name string) string {
	return fmt.Sprintf("storage %s is a Python 2 database, which this Python 3 client would misread and damage; "+
		"convert it with zodbupdate --convert-py3, or set allow-python2-data", name)
}

func (st *served) stop() {
	st.turn.watch.stop()
	if st.cancel != nil {
		st.cancel()
	}
	st.order.teller.group.Wait()
}

// isReadOnly asks the storage, as it may become so.
func (st *served) isReadOnly(ctx context.Context, limit time.Duration) bool {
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

// abortTime bounds an abort of a storage that does not answer.
const abortTime = 30 * time.Second

func abort(tx storage.Txn) error {
	ctx, cancel := context.WithTimeout(context.Background(), abortTime)
	defer cancel()
	return tx.Abort(ctx)
}

func (st *served) status(s *Server) Status {
	waiting, holder, since := st.turn.state()
	return Status{
		Connections: st.order.connections(), Loads: st.stats.loads.Load(), Stores: st.stats.stores.Load(),
		Commits: st.stats.commits.Load(), Aborts: st.stats.aborts.Load(), ActiveTxns: st.stats.active.Load(),
		Conflicts: st.stats.conflicts.Load(), ConflictsResolved: st.stats.resolved.Load(), Waiting: waiting,
		LockedSince: since, Start: s.start, LastTID: st.order.lastTID(), Timeout: s.cfg.TransactionTimeout > 0,
		LockHolder: holder.identity(), Failed: st.health.Failed(),
	}
}
