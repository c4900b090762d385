package commitqueue

import (
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// Config is all that a queue knows of its storage.
type Config struct {
	Name    string
	Log     *slog.Logger
	Sync    bool            // otherwise a commit is published without an fsync
	Closing <-chan struct{} // wakes the goroutines that wait for the commit lock
	// Publish makes transactions visible to readers, atomically. Of the queue's methods, it may call only
	// Deferred.
	Publish func([]*Txn)
	// SyncBlobs makes the blobs of deferred transactions durable, and UnsyncedBlobs returns their size.
	SyncBlobs     func() error
	UnsyncedBlobs func() int64
	// Describe adds the storage and the operation to an I/O error.
	Describe func(op string, err error) error
}

// Txn is a transaction between its vote and its commit.
type Txn struct {
	logfile.Txn
	TID         storage.TID
	Records     []oidindex.Entry
	Deferred    bool // whether it may be published before it is durable
	Checksummed bool
	SingleSync  bool // whether one fsync may cover both data and status (rule G1)

	published bool          // whether readers see it while it is still queued
	done      chan struct{} // closed when it leaves the queue
	err       error         // the outcome; set before done is closed
}

// Queue is the end of a log: the voted transaction, and the finished ones that may not be durable yet.
//
// Its locks are acquired in the order commit, syncing, mu. The first two are held across I/O, and are
// therefore channels with one slot.
type Queue struct {
	cfg      Config
	file     *logfile.File // changes only in Reset
	failure  atomic.Pointer[failure]
	deferred atomic.Pointer[[]logfile.Txn] // changes under mu
	flusher  sync.WaitGroup

	commit       chan struct{} // held from a transaction's vote to its finish or abort
	mustRollBack bool          // an undecided transaction follows the tail in the file
	reservedEnd  int64         // end of the latest reservation
	reservations atomic.Int64  // that have not been released

	syncing   chan struct{} // held by the goroutine that runs rounds
	contended bool          // whether other commits overlapped the last fsync
	delay     delayPolicy
	run       []logfile.Txn // memory for writeStatuses

	mu         sync.Mutex // guards the fields below
	txns       []*Txn
	synced     int                   // length of the prefix of txns that is durable except for its statuses
	queuedAt   map[storage.OID]int64 // positions of queued, unpublished records
	tail       Tail
	published  Position
	voted      bool // whether the holder of the commit lock has voted
	target     batchTarget
	flushing   bool // whether flushDeferred is running
	flushAfter int
}

// Position is the end of a part of the log, with its last transaction.
type Position struct {
	End int64
	TID storage.TID
}

// Tail is what the next vote builds on: the published and the queued transactions (rule G4).
type Tail struct {
	Position
	DurableEnd  int64 // end of the prefix known to be finished and durable; 0 if unknown
	Checksummed bool  // whether the last transaction is known to have a checksum

	rollbacks, syncedRollbacks int // voted transactions that were truncated, and how many an fsync has covered
}

// AllowsSingleSync reports whether rule G1 lets one fsync cover the data and the status of the next
// transaction, provided that it has a checksum.
func (t Tail) AllowsSingleSync() bool { return t.Checksummed && t.rollbacks == t.syncedRollbacks }

// New returns a queue that needs a Reset before its first vote.
func New(cfg Config) *Queue {
	q := &Queue{
		cfg: cfg, commit: make(chan struct{}, 1), syncing: make(chan struct{}, 1),
		queuedAt: make(map[storage.OID]int64), flushAfter: flushAfter,
	}
	q.deferred.Store(new([]logfile.Txn))
	return q
}

// Reset continues the log at a position of file, after an opening, a pack or a truncation. The caller
// has called LockDrained, or has exclusive access.
func (q *Queue) Reset(file *logfile.File, at Position, durableEnd int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if file != q.file {
		q.file, q.reservedEnd = file, 0
	}
	q.tail, q.published = Tail{Position: at, DurableEnd: durableEnd}, at
}

// Tail returns the end of the queue.
func (q *Queue) Tail() Tail {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.tail
}

// MarkDurable records that the caller has made the log durable up to end.
func (q *Queue) MarkDurable(end int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tail.DurableEnd = end
}

// DistrustChecksum records that the last transaction may have lost its checksum (rule G1).
func (q *Queue) DistrustChecksum() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.tail.Checksummed = false
}

// PositionOf returns the position of the last queued record of oid, and the end of the queue. If pos is
// 0, all records of oid have been published.
func (q *Queue) PositionOf(oid storage.OID) (pos, end int64) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.queuedAt[oid], q.tail.End
}

// Queued returns the queued transactions, which the caller must not modify. Published ones have no records.
func (q *Queue) Queued() []*Txn {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.txns
}

// failure is the reason why no further transaction may commit.
type failure struct {
	reason string
	cause  error
}

// Fail refuses all further commits. Only the first reason is kept.
func (q *Queue) Fail(reason string, err error) {
	if q.failure.CompareAndSwap(nil, &failure{reason + ": " + err.Error() + "; fix the cause, then reopen the storage", err}) {
		q.cfg.Log.Error("storage became read-only", "backend", q.cfg.Name, "reason", reason, "err", err)
	}
}

// Err returns a [*storage.ReadOnlyError] after Fail. It takes no lock.
func (q *Queue) Err() error {
	if f := q.failure.Load(); f != nil {
		return &storage.ReadOnlyError{Storage: q.cfg.Name, Reason: f.reason}
	}
	return nil
}

// FailedWith reports whether the error that was passed to Fail matches target.
func (q *Queue) FailedWith(target error) bool {
	f := q.failure.Load()
	return f != nil && errors.Is(f.cause, target)
}

// Close completes the queued transactions, even after a failure, because a caller may wait for them
// (rule G6). No other method may be running.
func (q *Queue) Close() {
	q.flusher.Wait()
	for len(q.txns) > 0 {
		q.round()
	}
}
