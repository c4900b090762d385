package blobstore

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/presence"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/auxfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Options configures a [Store]. All fields of function or pointer type are required.
type Options struct {
	// DataFile is the path of the storage's log. It names the storage in messages, and locates its saved logs
	// and the table of sums.
	DataFile string
	ReadOnly bool
	// Sync enables fsyncs.
	Sync bool
	// HasHistory means that the log has transactions, whose blobs a new directory would lack.
	HasHistory bool
	Log        *slog.Logger
	// ReadTimeout returns how long a read waits for the disk, or 0 for no limit.
	ReadTimeout func() time.Duration
	// Peers provides the other copies. If it is nil, a blob that fails its sums cannot be repaired.
	Peers heal.Peers
	// ReadErrors, which may be nil, receives each read that the disk fails.
	ReadErrors *vfs.ReadErrors
	// Disks, which may be nil, lets jobs take turns with clients.
	Disks *turns.Disks
	// Unchecked means that only copies are checked.
	Unchecked bool
	// IgnoreSums means that the sums beside a read-only store were recorded for another log (rule Q10).
	IgnoreSums bool
	// SetAside limits the copies of replaced blobs.
	SetAside *setaside.Store
	// IOError adds the storage and the operation to err.
	IOError func(op string, err error) error
	// Fail is called when the durability of a name is unknown, so that the storage must refuse further writes.
	Fail func(reason string, err error)
}

// Store is an open blob directory. A nil Store stands for a storage without blobs where a method says so.
type Store struct {
	dir     *directory
	opts    Options
	disk    *diskguard.Guard                           // for reads and their repairs
	readAt  func(*os.File, []byte, int64) (int, error) // replaces the system call in tests; may be nil
	turns   *turns.Disk
	buffers buffers
	takers  helpers // shared by the calls of Take
	writer  presence.Lock

	weak vfs.Weak[weakChunk]

	healing      sync.Map // see lockBlob
	failedMidway sync.Map // the names of large blobs; see readsAhead
	// replacing is held while a committed file is replaced or removed, so that no repair brings one back.
	replacing sync.Mutex

	orphans *Filter                        // for RemoveOrphan; guarded by the caller's commit lock
	saved   atomic.Pointer[savedlog.Blobs] // see FindSaved
	repairs atomic.Uint64

	metUnsummed atomic.Bool // see MetUnsummed
	tentative   tentativeSums
	heldBytes   atomic.Int64 // see checkedReader.readAhead

	mu      sync.RWMutex // guards stopped
	stopped bool
	calls   sync.WaitGroup // the steps of staging that are in progress; see enter
}

// Open opens or creates the blob directory at path. A read-only one must exist, and is not modified. For
// any other, the caller holds the lock of the data file.
func Open(ctx context.Context, path string, opts Options) (*Store, error) {
	d, err := openDirectory(path, opts.ReadOnly, opts.Sync)
	if err != nil {
		return nil, err
	}
	s := &Store{dir: d, opts: opts, disk: diskguard.New(path), turns: opts.Disks.Of(os.Stat(path)), orphans: newFilter(d)}
	s.takers = newHelpers(maxHelpers)
	s.FindSaved()
	if d.id == "" && !opts.ReadOnly && storage.MustExist(ctx) {
		// A mirror recognizes a replaced directory by its id (rule S12).
		if err := d.initialize(true); err != nil {
			return nil, err
		}
	}
	if err := s.unifyLayout(ctx); err != nil {
		return nil, err
	}
	if !opts.ReadOnly {
		s.writer = presence.Announce(d.path, opts.DataFile)
		d.table = openTable(opts.DataFile, opts.Sync, func(err error) {
			opts.Log.Warn("failed to use the file of blob checksums; some blobs are read unchecked", "backend", opts.DataFile, "err", err)
		})
		d.table.renewed = func(bad []int64) { s.reportBadSector(d.table.path(), auxfile.Damage{Blocks: bad}, heal.Repaired) }
		d.table.received = s.reportReceived
		d.table.report(s.importReleased(ctx))
		for _, name := range d.unreadable {
			s.reportBadSector(filepath.Join(d.path, name), auxfile.Damage{Blocks: []int64{0}}, heal.Repaired)
		}
	}
	return s, nil
}

// CreateWithUmask creates a missing directory with the permissions that the umask allows, whereas [Open]
// would make it private.
func CreateWithUmask(path string, sync bool) error {
	d := directory{path: filepath.Clean(path), sync: sync, syncFile: (*os.File).Sync}
	return d.makeDir(d.path, 0o777)
}

// enter begins a step that Wait must wait for. The caller ends it with s.calls.Done.
func (s *Store) enter() error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.stopped {
		return storage.ErrClosed
	}
	s.calls.Add(1)
	return nil
}

// Stop makes staging fail with [storage.ErrClosed]. Voted transactions can still be completed. s may be nil.
func (s *Store) Stop() {
	if s != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stopped = true
	}
}

// Wait follows Stop. It waits for the system calls of staging and of reads, including abandoned ones, but
// not for the source of a blob. s may be nil.
func (s *Store) Wait() {
	if s != nil {
		s.calls.Wait()
		s.disk.Wait()
	}
}

// Close follows Wait, and the SyncDeferred of the last finished transaction. It removes what open
// transactions have staged. s may be nil.
func (s *Store) Close() error {
	if s == nil || s.opts.ReadOnly {
		return nil
	}
	s.tentative.drop()
	s.writer.Withdraw()
	err := s.dir.removeTemps()
	_ = s.dir.syncDeferred() // only aborted transactions have left any
	s.dir.bulk.close()
	s.dir.table.report(s.dir.table.maintain())
	s.dir.table.close()
	return err
}

// HasOtherWriter reports whether another writable storage is known to have the directory open. s may be nil.
func (s *Store) HasOtherWriter() bool { return s != nil && s.writer.SeesOthers() }

// Dir returns the path of the blob directory.
func (s *Store) Dir() string { return s.dir.path }

// Path returns the path of a revision's blob, whether or not it exists. It is for other programs that
// share the directory.
func (s *Store) Path(oid storage.OID, tid storage.TID) string { return s.dir.file(oid, tid) }

// Place identifies the directory. s may be nil.
func (s *Store) Place() storage.BlobPlace {
	if s == nil {
		return storage.BlobPlace{}
	}
	return storage.BlobPlace{ID: s.dir.id, Used: !s.dir.isNew, Missed: s.dir.isNew && s.opts.HasHistory}
}

// List returns all blobs, sorted by [Compare].
func (s *Store) List(ctx context.Context) ([]Name, error) { return s.dir.list(ctx, s.NewLoop()) }

// Probe checks that the blob directory is present, and that its disk responds and is writable.
func (s *Store) Probe() error {
	// A change of the owner tends to hit all replicas at once, and they can still commit what has no blobs.
	if !s.dir.isPresent() && !s.dir.isForbidden() {
		return fmt.Errorf("storage %s: the blob directory %s is missing or its disk is not mounted", s.opts.DataFile, s.dir.path)
	}
	if err := s.probeMarker(); err != nil {
		return s.opts.IOError("check", err)
	}
	if !s.opts.ReadOnly && osfile.OnReadOnlyDisk(filepath.Join(s.dir.path, blobdir.Marker)) {
		return s.opts.IOError("check", &fs.PathError{Op: "write", Path: s.dir.path, Err: syscall.EROFS})
	}
	return nil
}

// each calls visit for every blob until that fails. It skips an object whose directory cannot be read, which a
// verification reports (rule Q13).
func (s *Store) each(ctx context.Context, visit func(Name) error) error {
	loop := s.NewLoop()
	for name, err := range s.dir.all() {
		loop.Step(ctx)
		if errtype.Is[folderError](err) {
			continue
		}
		if err = cmp.Or(err, ctx.Err()); err == nil {
			err = visit(name)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// TotalSize returns the size of all blobs, ignoring those that are removed concurrently.
func (s *Store) TotalSize(ctx context.Context) (total int64, err error) {
	err = s.each(ctx, func(name Name) error {
		info, err := os.Lstat(s.dir.file(name.OID, name.TID))
		if err == nil {
			total += info.Size()
		}
		return ignoreMissing(err)
	})
	if err != nil {
		return 0, err
	}
	return total, nil
}
