// Package filestorage stores a database in a single file in ZODB's FileStorage format. Python
// and Go can open the same Data.fs, one at a time.
//
// Data.fs.lock is the lock file, which Python also uses. Data.fs.index avoids a full scan when
// the file is opened, and is rebuilt if it is lost. Data.fs.sums has a checksum of each block, with
// which the backend of a mirror checks its reads, and Data.fs.blobsums has those of the blobs. Data that [Open] or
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
// When the disk is full, the storage still opens and serves loads. The transaction that does
// not fit fails, and later transactions can still succeed. When an fsync fails, or a write fails
// for any other reason, the storage becomes read-only until it is reopened, because the page
// cache and the disk may then differ.
package filestorage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/storage"
)

var (
	_ storage.Storage        = (*Storage)(nil)
	_ storage.Undoer         = (*Storage)(nil)
	_ storage.Historian      = (*Storage)(nil)
	_ storage.RecordIterator = (*Storage)(nil)
	_ storage.Truncater      = (*Storage)(nil)
	_ storage.Sizer          = (*Storage)(nil)
	_ storage.Packer         = (*Storage)(nil)
	_ storage.Flusher        = (*Storage)(nil)
	_ storage.Notifier       = (*Storage)(nil) // only if read-only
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
	// that another process commits later become visible after [Storage.Follow], which
	// [storage.View], [storage.Follow] and raidstorage.Copy call themselves. Reads are checked against
	// the checksums that a writer has saved beside the file.
	ReadOnly bool
	// MustExist makes [Open] fail with [fs.ErrNotExist] instead of creating a missing file.
	// ReadOnly implies MustExist.
	MustExist bool
	// Durability selects what Finish waits for. The default is [Sync].
	Durability Durability
	// BlobDir is the blob directory (Python's blob_dir). It is created if it is missing, unless
	// ReadOnly is set. If BlobDir is empty, the storage does not support blobs. Two storages must
	// not share a blob directory. Blobs that a pack removes are kept in BlobDir.old.
	BlobDir string
	// PackDropOld makes [Storage.Pack] delete the pre-pack file and the removed blobs. By default they are kept as
	// Data.fs.old and in BlobDir.old, as in Python. In both cases, a pack deletes what the previous one has kept.
	PackDropOld bool
	// References returns the oids that a record references, for garbage collection. By default, records
	// are parsed as ZODB pickles. It receives a copy of the record, which raidstorage.WithCodec has already decoded.
	// Below any other wrapper, it must first reverse the transformation. It is called from several goroutines at once.
	//
	// An object that References omits can be removed, so it must return an error for a record that it
	// cannot read. If it fails or panics on a record that a pack must follow, the pack removes nothing.
	References func(record []byte) ([]storage.OID, error)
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
// It holds the state that readers see, and coordinates four private parts: the log file, the blob store,
// the commit queue and the index saver. Locks are acquired in this order: the pack lock, the commit lock,
// the saver's lock for renames, the queue's other locks, the published state, and last those that the saver,
// the log file and the blob store hold only within their own methods.
type Storage struct {
	siblingsLink
	codecLink
	nativeLink  //lint:ignore U1000 mirrors, View and Transact find it by its methods
	privateLink //lint:ignore U1000 the commands use it through opening.Private

	data  *logfile.Log
	blobs *blobstore.Store // nil if there is no blob directory
	queue *commitqueue.Queue
	saver *indexsaver.Saver

	setAside *setaside.Store
	published

	voter     voter
	packs     packState
	follower  follower
	sumKeeper sumKeeper
	spills    sync.Map // the *spill of open transactions, as keys

	// These do not change after Open.
	path     string
	readOnly bool
	sync     bool
	clock    func() time.Time
	log      *slog.Logger
	repaired *Repair
	onDamage func(tid uint64)   // see openargs.Args; may be nil
	peers    heal.Peers         // nil if no other copy can repair a read
	records  *recordcache.Cache // shared by the backends of a mirror, or nil

	foreignSums    bool        // see loadSumsBeside
	blobReplacedAt storage.TID // the last transaction when a blob last got other contents; guarded by the commit lock

	scratches    scratchPool
	parkedFilter atomic.Pointer[logFilter]

	calls    sync.WaitGroup // calls in progress, except the reads that the log file counts; see enter
	closing  chan struct{}  // closed by Close, to wake goroutines that wait for a lock
	done     chan struct{}  // closed when Close has completed
	closeErr error
}

// nativeLink is embedded under this name to keep the field unexported.
type nativeLink = native.Link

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
	if head := loadhint.HeadOf(ctx); head != nil {
		if err := s.describeHead(ctx, head); err != nil {
			return 0, err
		}
	}
	if err := s.queue.AwaitPredecessors(ctx); err != nil {
		return 0, err
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.closed {
		return 0, storage.ErrClosed
	}
	if s.readOnly { // a read-only storage cannot call appendCoveringTxn
		return max(s.f.greatestTID(s.last), s.packed.through), nil
	}
	return s.last, nil
}

// NewOIDs allocates n unused oids. It implements [storage.Storage].
func (s *Storage) NewOIDs(ctx context.Context, n int) ([]storage.OID, error) {
	const maxOIDs = 1 << 20 // bounds the size of the result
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
	s.changes.Raise()
	s.blobs.Stop()
	close(s.closing)
	s.data.Interrupt() // a mirror that has dropped this backend repeats the reads elsewhere
	s.calls.Wait()
	if s.packs.staged != nil {
		s.packs.staged.release()
	}
	s.saver.Stop()
	// A mirror limits the storages that are still closing, and thereby the abandoned reads.
	s.data.Wait()
	s.blobs.Wait()
	// From here on, Close has exclusive access, because all calls are refused.
	defer close(s.done)
	s.closeErr = s.release()
	return s.closeErr
}

// release frees all resources, continuing after errors.
func (s *Storage) release() error {
	var errs []error
	for sp := range s.spills.Range {
		errs = append(errs, sp.(*spill).close())
	}
	sound := !s.readOnly && s.queue.Err() == nil
	s.queue.Close()
	s.f.Check(nil) // a repair would need the guard, which has stopped
	if s.outdated.Load() {
		errs = append(errs, s.markOutdated())
	} else if sound {
		errs = append(errs, s.closeLog())
	} else if s.peers != nil && s.queue.FailedWith(syscall.EIO) {
		s.trySaveSums() // they cover only durable data, and the next Open needs them to get past a bad sector
	}
	return errors.Join(append(errs, s.blobs.Close(), s.data.Close())...)
}

// closeLog aborts the voted transaction, and makes the log and its index durable.
func (s *Storage) closeLog() error {
	err := s.queue.Err()
	if p := s.voter.voted; p != nil && !p.unwritten {
		err = errors.Join(err, s.f.Truncate(s.end))
		p.removeInstalled(context.Background())
	}
	// Sync before the index is saved. Open would reject an index that is ahead of the data, and
	// scan the whole file.
	if err = errors.Join(err, s.f.Sync()); err != nil || s.voter.rewrite.postponed {
		return err
	}
	named, err := s.pathMatches()
	if err == nil && named {
		end, last := s.lastLocked()
		named, err = endsWith(s.f, end, last)
		if !named && s.peers != nil {
			named = s.endIsDamaged()
		}
	}
	if !named && err == nil { // the index would be paired with another file
		return nil
	}
	s.f.Stamp()
	if s.saver.Saved() == s.end {
		s.trySaveSums()
		return nil
	}
	if err = s.saveIndex(); osfile.IsFull(err) { // the next open is only slower
		s.log.Warn("failed to save the index", "backend", s.path, "err", err)
		return nil
	}
	return err
}

// writable is writableLocked for a caller that does not hold mu.
func (s *Storage) writable() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.writableLocked()
}

// writableLocked returns an error if the storage cannot be written.
func (s *Storage) writableLocked() error {
	switch {
	case s.closed:
		return storage.ErrClosed
	case s.readOnly:
		return &storage.ReadOnlyError{Storage: s.path}
	}
	return s.queue.Err()
}

// enter begins a call that Close must wait for. The caller ends it with s.calls.Done. Only enter,
// or a call that has entered, may add to s.calls.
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

// corrupt converts a defect to a *storage.CorruptError.
func (s *Storage) corrupt(f *datafs.Defect) error {
	return &storage.CorruptError{Storage: s.path, Offset: f.Pos, OID: f.OID, TID: f.TID, Reason: f.Reason}
}

// readError converts the outcome of a read, an I/O error or a defect, to one error.
func (s *Storage) readError(f *datafs.Defect, err error) error {
	switch {
	case err != nil:
		return s.ioError("read", err)
	case f != nil:
		return s.corrupt(f)
	}
	return nil
}

// ioError adds the storage and the operation to err.
func (s *Storage) ioError(op string, err error) error {
	return fmt.Errorf("storage %s: %s: %w", s.path, op, explainNoSpace(err, osfile.DiskInodes))
}
