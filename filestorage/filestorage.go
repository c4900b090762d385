// Package filestorage stores a database in a single file in ZODB's FileStorage format. Python
// and Go can open the same Data.fs, one at a time.
//
// Data.fs.lock is the lock file, which Python also uses. Data.fs.index avoids a full scan when
// the file is opened, and is rebuilt if it is lost. Data that [Open] or
// [Storage.TruncateAfter] removes from the end of the file is saved as Data.fs.torn0,
// Data.fs.tr0 and so on.
//
// # Crash safety
//
//  1. Vote appends the transaction with status 'c' and a checksum, which ZODB ignores.
//  2. Finish overwrites the status byte and waits for an fsync. Only then does the
//     transaction become visible and Finish return. Transactions that finish concurrently
//     share one fsync (group commit). If a transaction cannot carry a checksum, its data
//     is made durable by a separate fsync before the status is written.
//
// After a crash, the file may end with transactions that are incomplete, have status 'c' or
// fail their checksum. The next [Open] truncates them. Python's FileStorage has no checksums
// and relies on the disk not writing the status before the data.
//
// When the disk is full, the transaction that does not fit fails and later transactions can
// still succeed. When an fsync fails, or a write fails for any other reason, the storage
// becomes read-only until it is reopened, because the page cache and the disk may then differ.
package filestorage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// What a Storage is, besides a storage.Storage.
var (
	_ storage.Storage        = (*Storage)(nil)
	_ storage.Undoer         = (*Storage)(nil)
	_ storage.Historian      = (*Storage)(nil)
	_ storage.RecordIterator = (*Storage)(nil)
	_ storage.Truncater      = (*Storage)(nil)
	_ storage.Sizer          = (*Storage)(nil)
	_ storage.Packer         = (*Storage)(nil)
	_ storage.Flusher        = (*Storage)(nil)
	_ storage.Notifier       = (*Storage)(nil) // if it is read-only
)

// Durability selects what Finish waits for.
type Durability int

const (
	// Sync makes Finish return only after the transaction is durable on disk.
	Sync Durability = iota
	// NoSync makes Finish return once the transaction has been written to the operating system,
	// without an fsync. The transaction survives a process crash, but a machine crash may lose the
	// most recent transactions or leave a file that needs manual repair. Use it for tests and
	// conversions.
	NoSync
)

// Options configures [Open]. The zero value opens a writable, durable storage and creates it
// if it does not exist.
type Options struct {
	// ReadOnly opens the file in its current state, without locking or modifying it. Transactions
	// that another process commits later become visible after [Storage.Follow].
	ReadOnly bool
	// MustExist makes [Open] fail with [fs.ErrNotExist] instead of creating a missing file.
	// ReadOnly implies MustExist.
	MustExist bool
	// Durability selects what Finish waits for. The default is [Sync].
	Durability Durability
	// SyncEarly has no effect: Finish always waits for one fsync.
	SyncEarly bool
	// BlobDir is the blob directory (Python's blob_dir). It is created if it is missing, unless
	// ReadOnly is set. If BlobDir is empty, the storage does not support blobs. Two storages must
	// not share a blob directory. Blobs that a pack removes are kept in BlobDir.old.
	BlobDir string
	// PackDropOld makes [Storage.Pack] delete the pre-pack file. By default that file is kept as
	// Data.fs.old and replaces the file from the previous pack, as in Python.
	PackDropOld bool
	// UseUmask creates a missing data file and blob directory with the permissions that the
	// process's umask allows, as Python does. By default only the owner has access. Other files
	// inherit their permissions from these two.
	UseUmask bool
	// SaveIndexAfter is the number of committed bytes after which the index file is saved while
	// the storage is open. After a crash, [Open] needs to scan at most about that many bytes. Zero
	// means 64 MiB or 10,000 transactions, but never less than the size of the index file itself
	// (8 bytes per object). If the value is negative, only Close saves the index.
	SaveIndexAfter int64
	// Clock supplies the time for new tids. If it is nil, [time.Now] is used.
	Clock func() time.Time
	// Logger receives the storage's log messages, including a warning for each repair. If it is
	// nil, nothing is logged.
	Logger *slog.Logger
}

// Storage is an open Data.fs. It implements [storage.Storage].
//
// Its internal locks are acquired in the order commit, syncing, naming, mu.
type Storage struct {
	path     string
	realPath string // of the data file, if path is a symbolic link, which stays one
	readOnly bool
	sync     bool
	clock    func() time.Time
	log      *slog.Logger
	f        *source  // replaced only with commit and mu held
	lock     *os.File // nil if read-only
	blobs    *blobDir // nil if the storage has none
	repaired *Repair

	// commit is held from a transaction's vote to its end: one slot.
	commit       chan struct{}
	writer       *offsetWriter // of the transaction that holds commit, reused
	orphanFilter *blobFilter   // what removeOrphan goes by; of who holds commit, too
	copying      bool          // whether the log is an unfinished copy, see copyingSuffix; likewise
	packing      chan struct{} // held by Pack: one slot
	staged       *stagedPack   // guarded by packing, and by Close when no call is under way any more
	dir          dirOps        // what Pack does with names
	dropOld      bool
	// blobsMissed: see storage.BlobPlace.
	blobsMissed bool
	closing     chan struct{} // closed by Close, for those who wait for commit
	syncing     chan struct{} // held by the one who works the queue off: one slot
	contended   bool          // whether others committed during the last sync of the queue; guarded by syncing
	delay       delayPolicy   // see groupcommit.go; guarded by syncing

	reserve spaceReserve

	flushAfter int // the constant, but for tests

	// What the index is saved with, see index.go.
	saveAfter int64
	saver     sync.WaitGroup
	saveDue   chan struct{} // tells the saver that there is something to do: one slot
	renaming  chan struct{} // held while the index file becomes another one: one slot

	following   chan struct{} // held by Follow: one slot
	subscribers subscribers

	scratches sync.Pool // of *scratch
	nextShard atomic.Uint32
	python2   atomic.Bool    // whether the file has the magic of Python 2
	calls     sync.WaitGroup // calls under way that no source counts; Add only with mu held and closed false, or within a call
	// truncations counts the truncations. A reader that sees it change may have read bytes
	// that are not part of the file any more, and reads again.
	truncations atomic.Uint64
	// packs counts those that have put another file in place, with the commit lock held.
	packs atomic.Uint64
	// blobRepairs counts the blobs that were put in place for earlier transactions.
	blobRepairs atomic.Uint64

	mu     sync.RWMutex    // guards the fields below; never held across I/O
	index  *oidindex.Index // of the finished transactions
	end    int64           // of the last finished transaction; more bytes are of the queue and a voted one
	last   storage.TID
	packed struct { // with what the last pack has left the file, see lastLocked
		end  int64
		last storage.TID
	}
	highestOID   storage.OID          // the highest oid given out or stored, up to MaxGivenOID
	savedEnd     int64                // where the index file ends, 0 if there is none
	autosave     bool                 // whether the index is saved by more than Close
	saverStarted bool                 // whether the saver was started
	attemptedEnd int64                // up to where it was to be saved the last time
	unsaved      int                  // how many transactions were shown since then
	voted        *txn                 // the transaction that holds commit
	replaced     map[*source]struct{} // files that iterators still read
	// What Finish has taken but the disk may not have, see groupcommit.go.
	queue     []*pending
	flushing  bool                  // whether somebody works it off in the background
	synced    int                   // how many at its beginning are synced, but for their status
	target    batchTarget           // see groupcommit.go
	queuedAt  map[storage.OID]int64 // records that are in it and not shown
	deferred  []deferredStatus      // those of it that are shown
	tail      int64                 // where it ends: end if it is empty
	tailTID   storage.TID           // of its last transaction: last if it is empty
	checksums checksumState

	spills   map[*spill]struct{}
	broken   string // why nothing can be written any more
	closed   bool
	closeErr error
	done     chan struct{} // closed when Close is through
}

// Name returns the path that was passed to [Open].
func (s *Storage) Name() string { return s.path }

// Repaired describes the torn tail that [Open] truncated from the file. It returns nil if
// there was none.
func (s *Storage) Repaired() *Repair { return s.repaired }

// LastTID returns the id of the last committed transaction. It implements
// [storage.Storage]. While a voted transaction holds the commit lock, LastTID waits for
// the earlier transactions to become durable, so the result always equals that transaction's
// Vote.Last.
func (s *Storage) LastTID(ctx context.Context) (storage.TID, error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	last, before, err := s.lastTID()
	if err != nil || before == nil {
		return last, err
	}
	select {
	case <-before.done:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	last, _, err = s.lastTID()
	return last, err
}

// lastTID returns the last tid and the transaction that LastTID waits for.
func (s *Storage) lastTID() (last storage.TID, before *pending, err error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, nil, storage.ErrClosed
	}
	if s.voted != nil && s.last != s.tailTID {
		before = s.queue[len(s.queue)-1]
	}
	if s.readOnly { // nothing that covers the steps can be appended
		return s.f.greatestTID(s.last), before, nil
	}
	return s.last, before, nil
}

// NewOIDs allocates n unused oids. It implements [storage.Storage].
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	const maxOIDs = 1 << 20 // bounds the answer
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if n < 1 || n > maxOIDs {
		return nil, &storage.InvalidError{Op: "new oids", Reason: "the count must be between 1 and 1048576"}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writableLocked(); err != nil {
		return nil, err
	}
	if storage.OID(n) > storage.MaxGivenOID-s.highestOID {
		return nil, &storage.InvalidError{Op: "new oids", Reason: "the oid space is exhausted"}
	}
	oids := make([]storage.OID, n)
	for i := range oids {
		s.highestOID++
		oids[i] = s.highestOID
	}
	return oids, nil
}

// Size returns the number of objects and the size in bytes. It implements [storage.Sizer].
// As with ZODB's __len__, deleted objects are counted until a pack removes them.
func (s *Storage) Size(ctx context.Context) (objects, bytes int64, err error) {
	if err := ctx.Err(); err != nil {
		return 0, 0, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, 0, storage.ErrClosed
	}
	return int64(s.index.Len()), s.end, nil
}

// Close saves the index and closes the storage. It implements [storage.Storage].
func (s *Storage) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		<-s.done
		return s.closeErr
	}
	s.closed = true
	s.mu.Unlock()
	close(s.closing)
	s.calls.Wait()
	if s.staged != nil {
		s.staged.release()
	}
	s.saver.Wait() // nobody starts one any more
	s.f.wait()
	for src := range s.replaced {
		src.wait()
	}
	// From here on nobody else uses the storage: all calls are refused.
	defer close(s.done)
	s.closeErr = s.release()
	return s.closeErr
}

// release gives everything back, whatever fails on the way.
func (s *Storage) release() error {
	var errs []error
	s.reserve.close()
	for sp := range s.spills {
		errs = append(errs, sp.close())
	}
	sound := !s.readOnly && s.broken == ""
	if sound && s.voted != nil {
		errs = append(errs, s.f.Truncate(s.tail))
		s.voted.pending.removeInstalled()
	}
	// Deferred ones, and those that were started and are not waited for yet: whatever
	// else has failed since, somebody may wait for them to the end.
	for len(s.queue) > 0 {
		s.round()
	}
	if sound {
		if s.broken != "" {
			errs = append(errs, &storage.ReadOnlyError{Storage: s.path, Reason: s.broken})
		}
		// A durable index of data that is not would be found out at open, but
		// then the whole file would be read.
		errs = append(errs, s.f.Sync())
		if s.savedEnd != s.end && errors.Join(errs...) == nil {
			named, err := s.pathMatches()
			if err == nil && named {
				end, last := s.lastLocked()
				named, err = endsWith(s.f.file, end, last)
			}
			if named || err != nil { // else another file would get it
				errs = append(errs, s.saveIndex())
			}
		}
	}
	if !s.readOnly && s.blobs != nil {
		errs = append(errs, s.blobs.removeTemps()) // those of open transactions
	}
	for src := range s.replaced {
		errs = append(errs, src.close())
	}
	errs = append(errs, s.f.close())
	if s.lock != nil {
		errs = append(errs, unlockFile(s.lock))
	}
	return errors.Join(errs...)
}

// writable is writableLocked for a caller that does not hold mu.
func (s *Storage) writable() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.writableLocked()
}

// writableLocked returns why nothing can be written, nil if it can.
func (s *Storage) writableLocked() error {
	switch {
	case s.closed:
		return storage.ErrClosed
	case s.readOnly:
		return &storage.ReadOnlyError{Storage: s.path}
	case s.broken != "":
		return &storage.ReadOnlyError{Storage: s.path, Reason: s.broken}
	}
	return nil
}

// enter begins a call that Close must wait for; s.calls.Done ends it.
func (s *Storage) enter() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return storage.ErrClosed
	}
	s.calls.Add(1)
	return nil
}

// enterContext is like enter, but fails if ctx is done.
func (s *Storage) enterContext(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return s.enter()
}

// fail makes the storage read-only. The first reason stays.
func (s *Storage) fail(reason string, err error) {
	s.mu.Lock()
	first := s.broken == ""
	if first {
		s.broken = reason + ": " + err.Error() + "; fix the cause, then reopen the storage"
	}
	s.mu.Unlock()
	if first {
		s.log.Error("storage became read-only", "backend", s.path, "reason", reason, "err", err)
	}
}

// corrupt makes a flaw the error that callers see.
func (s *Storage) corrupt(f *defect) error {
	return &storage.CorruptError{Storage: s.path, Offset: f.pos, OID: f.oid, TID: f.tid, Reason: f.reason}
}

// readError joins the two ways in which reading can fail.
func (s *Storage) readError(f *defect, err error) error {
	switch {
	case err != nil:
		return s.ioError("read", err)
	case f != nil:
		return s.corrupt(f)
	}
	return nil
}

// ioError says which storage an operation failed on.
func (s *Storage) ioError(op string, err error) error {
	return fmt.Errorf("storage %s: %s: %w", s.path, op, explainNoSpace(err, osfile.DiskInodes))
}
