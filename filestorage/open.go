package filestorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/olddata"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Open opens or creates the FileStorage at path. If the last write was interrupted, Open
// truncates the torn tail; see [Storage.Repaired]. Without a usable index file it scans the
// whole file, which ctx can cancel.
//
// Open returns a [*LockedError] if another process has the file open for writing, and a
// [*storage.CorruptError] for damage that a torn write does not explain.
func Open(ctx context.Context, path string, opts Options) (*Storage, error) {
	return openWith(ctx, path, opts, nil)
}

// validate rejects what no state of the disk could make usable.
func (o Options) validate(path string) error {
	switch {
	case path == "":
		return &storage.InvalidError{Op: "open", Reason: "the path is empty"}
	case o.Durability != Sync && o.Durability != NoSync:
		return &storage.InvalidError{Op: "open", Reason: fmt.Sprintf("unknown durability %d", o.Durability)}
	}
	return nil
}

// openWith is like Open, but lets tests wrap the file.
func openWith(ctx context.Context, path string, opts Options, wrap func(vfs.File) vfs.File) (*Storage, error) {
	s, err := openOnce(ctx, path, opts, wrap)
	wasMisled := errors.Is(err, errRewritten)                         // by sums and an index that are gone now
	hasShrunk := opts.ReadOnly && errors.Is(err, io.ErrUnexpectedEOF) // the writer has aborted a voted transaction
	if wasMisled || hasShrunk {
		return openOnce(ctx, path, opts, wrap)
	}
	return s, err
}

func openOnce(ctx context.Context, path string, opts Options, wrap func(vfs.File) vfs.File) (*Storage, error) {
	if err := opts.validate(path); err != nil {
		return nil, err
	}
	if err := checkNotInstalling(path); err != nil {
		return nil, err
	}
	// Check before locking, so that a mistyped path leaves no lock file.
	_, err := os.Stat(path)
	if isMissing(err) && osfile.Exists(path+oldSuffix) && osfile.Exists(path+packSuffix) {
		return nil, fmt.Errorf("%w: a Python process was killed while finishing a pack, and the database is in %s; rename that file to %s, or move it away to create a new database", err, path+oldSuffix, path)
	}
	if err != nil && (opts.MustExist || opts.ReadOnly) {
		return nil, err
	}
	if opts.UseUmask && !opts.ReadOnly {
		if err := createWithUmask(path, opts); err != nil {
			return nil, err
		}
	}
	s := newStorage(path, opts, logfile.New(path, opts.ReadOnly, openargs.Of(ctx).ReadTimeout))
	s.packs.oldFiles = olddata.New(path, opts.BlobDir, openargs.Of(ctx).Spare)
	s.data.Disks = cmp.Or(openargs.Of(ctx).Disks, new(turns.Disks))
	s.records = openargs.Of(ctx).Cache
	s.onDamage = openargs.Of(ctx).OnDamage
	if peers, isSource := openargs.Of(ctx).Peers.(openargs.SourcePeers); isSource {
		s.peers = peers
	} else if !opts.ReadOnly {
		s.peers = openargs.Of(ctx).Peers
		if disk, ok := s.peers.(heal.TestDisk); ok {
			s.data.ReadAt = disk.ReadAt
		}
		if err := s.data.Lock(path); err != nil {
			return nil, publicLockError(err)
		}
	}
	s.data.ReadErrors = &vfs.ReadErrors{Log: s.log, Peers: s.peers}
	if err = checkNotInstalling(path); err == nil { // again, with the lock
		err = s.openFile(ctx, opts, wrap)
	}
	if s.outdated.Load() {
		err = errors.Join(s.ioError("open", errRewritten), s.markOutdated())
	}
	if err == nil && !opts.ReadOnly {
		err = errors.Join(s.removePackLeftovers(), s.removeFillJournal())
	}
	if err == nil {
		s.recoverJournal()
	}
	if err == nil && opts.BlobDir != "" {
		err = s.openBlobs(ctx, opts.BlobDir, s.end > datafs.MagicLen)
	}
	if err == nil {
		s.offerHooks(opts.BlobDir)
		s.checkReads(s.f)
		if s.readOnly {
			return s, nil
		}
		if off := s.voter.rewrite.blockedAt; off > 0 {
			_ = s.f.CheckAround(ctx, off) // the peers receive the faults
		}
		s.offerRescue(ctx)
		s.saver.Start(s.progressLocked(), s.peers != nil)
		s.startOrderCheck()
		s.startSweep()
		s.sumKeeper.refreshCount()
		if err := s.appendCoveringTxn(ctx); err != nil {
			return nil, errors.Join(err, s.Close())
		}
		return s, nil
	}
	return nil, errors.Join(err, s.data.Close())
}

// checkNotInstalling returns an error while a restore is replacing the file at path and its blobs.
func checkNotInstalling(path string) error {
	if journal := path + savedlog.InstallingSuffix; osfile.Exists(journal) {
		return fmt.Errorf("open %s: a restore has not finished replacing it, as %s shows; zeoraid serve completes that when it starts", path, journal)
	}
	return nil
}

// newStorage returns a storage that has no file yet.
func newStorage(path string, opts Options, data *logfile.Log) *Storage {
	s := &Storage{
		path: path, readOnly: opts.ReadOnly, sync: opts.Durability == Sync, clock: opts.Clock, log: opts.Logger,
		data: data, published: published{index: oidindex.New(), end: datafs.MagicLen},
		packs:    packState{dropOld: opts.PackDropOld, references: opts.References, lock: make(chan struct{}, 1)},
		follower: follower{lock: make(chan struct{}, 1)},
		closing:  make(chan struct{}), done: make(chan struct{}),
	}
	s.offerNative()
	if s.clock == nil {
		s.clock = time.Now
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.setAside = setaside.New(path, opts.BlobDir, s.sync)
	s.saver = indexsaver.New(indexsaver.Config{Path: path, Log: s.log, Sync: s.sync, After: opts.SaveIndexAfter, Snapshot: s.snapshotIndex})
	s.queue = commitqueue.New(commitqueue.Config{
		Name: path, Log: s.log, Sync: s.sync, Closing: s.closing, Publish: s.publish, Describe: s.ioError,
		SyncBlobs:     func() error { return s.blobs.SyncDeferred() }, // the blob store is opened later
		UnsyncedBlobs: func() int64 { return s.blobs.Backlog() },
	})
	return s
}

// openFile opens the data file and indexes it. wrap may be nil.
func (s *Storage) openFile(ctx context.Context, opts Options, wrap func(vfs.File) vfs.File) error {
	how := logfile.OpenOptions{Create: privateFile, Wrap: wrap}
	if opts.MustExist {
		how.Create = 0
	} else if opts.UseUmask {
		how.Create = 0o666
	}
	f, size, err := s.data.Open(how)
	if err != nil {
		return publicLockError(err)
	}
	s.f = &source{File: f}
	if err := s.loadSums(ctx, size, opts.BlobDir); err != nil {
		return s.ioError("open", err)
	}
	if size > datafs.MagicLen {
		return s.load(ctx, size)
	}
	s.resetQueue(0)
	if err := s.initEmpty(size); err != nil || s.readOnly {
		return err
	}
	s.f.AdoptMagic()
	_ = s.unmarkRewritten() // a marker that stays costs only a comparison
	return nil
}

// initEmpty initializes a file of at most datafs.MagicLen bytes. Such a file is either an empty storage or
// a new one whose magic may not have reached the disk completely.
func (s *Storage) initEmpty(size int64) error {
	b := make([]byte, size)
	if err := osfile.ReadFull(s.f, b, 0); err != nil {
		return s.ioError("open", err)
	}
	if datafs.IsMagic(b) {
		s.python2.Store(string(b) == datafs.MagicPython2)
		return nil
	}
	for i, c := range b {
		if c != 0 && c != datafs.Magic[i] {
			return s.corrupt(&datafs.Defect{Reason: "not a FileStorage file"})
		}
	}
	if s.readOnly {
		return nil
	}
	if err := s.f.Overwrite([]byte(datafs.Magic), 0); err != nil {
		return s.ioError("create", err)
	}
	return s.syncCreated()
}

// syncCreated makes a new file and its name durable.
func (s *Storage) syncCreated() error {
	if !s.sync {
		return nil
	}
	if err := s.f.Sync(); err != nil {
		return s.ioError("create", err)
	}
	if err := osfile.SyncParent(s.data.RealPath()); err != nil {
		return s.ioError("create", err)
	}
	return nil
}

// load loads the index file if it is valid, scans the rest of the file of size bytes, and truncates
// a torn tail.
func (s *Storage) load(ctx context.Context, size int64) error {
	if s.readMagic("open") != nil {
		if err := s.whileChecking(func() error { return s.readMagic("open") }); err != nil && !awaitsResync(err) {
			return err
		}
	}
	sc, tear, err := s.readLog(ctx, size)
	if err != nil {
		return err
	}
	durableEnd, err := s.durableBefore(size)
	if err != nil {
		return err
	}
	durableEnd, torn, err := s.findTorn(ctx, max(sc.from, durableEnd), s.end)
	if summed, _ := s.f.Committed(); errors.Is(err, syscall.EIO) && summed > sc.from {
		// The scan has passed a bad sector that it could not rewrite. What has sums was durable, so it is not torn.
		durableEnd, torn, err = s.findTorn(ctx, min(summed, s.end), s.end)
	}
	if err != nil {
		return err
	}
	rewritten := false
	if torn != nil {
		if rewritten, err = s.classifyMismatches(ctx, sc.from, durableEnd, torn); err != nil {
			return err
		}
	}
	if torn != nil && !rewritten { // already indexed, so scan again without it
		if sc, tear, err = s.readLog(ctx, torn.Pos); err != nil {
			return err
		}
		if tear == nil {
			tear = torn
		}
	}
	indexed := s.saver.Saved() != 0 && !rewritten // keeps a later Open from taking reordered records for torn
	if tear != nil {
		if err := s.checkInFlight(sc, tear, size); err != nil {
			return err
		}
		if err := s.truncateTorn(tear, size, sc.inFlight); err != nil {
			return err
		}
	}
	summed, _ := s.f.Committed()
	s.resetQueue(0)
	if err := s.syncTailIfSpace(sc.finished, durableEnd); err != nil {
		return err
	}
	s.adoptScanned(ctx, s.adoptFilled(ctx, summed), sc.from)
	s.f.setOrder(sc.order)
	if s.readOnly {
		s.f.addFinished(sc.finished)
	}
	if !rewritten {
		for i, tid := range sc.damaged {
			s.reportDamage(tid, i == 0)
		}
	}
	if s.last > storage.MaxGivenTID {
		s.log.Error("commits are impossible: the last transaction id is too large", "hint", "to write a copy that accepts commits, run: "+cmdline.Salvage("recover", s.path), "backend", s.path, "tid", s.last)
	} else if now := storage.TIDFromTime(s.clock()); s.last > now {
		s.log.Warn("last transaction id is in the future", "backend", s.path, "tid", s.last)
	}
	if !indexed && !s.readOnly && s.end > datafs.MagicLen && !s.voter.rewrite.postponed {
		if err := s.saveIndex(); err != nil {
			// The only consequence is a slower next open.
			s.log.Warn("failed to save the index", "backend", s.path, "err", err)
		}
	}
	return nil
}

// readLog loads the index file if it is valid, and scans the rest of the first size bytes. It
// returns the defect of a torn tail, or nil.
func (s *Storage) readLog(ctx context.Context, size int64) (*scanner, *datafs.Defect, error) {
	s.index, s.end, s.last = oidindex.New(), datafs.MagicLen, 0
	s.saver.SetSaved(0)
	s.f.check.Store(nil)
	s.loadIndex(ctx, size)
	if s.outdated.Load() {
		return nil, nil, errRewritten
	}
	sc := &scanner{s: s, index: s.index, last: s.last, order: s.f.orderAfter(s.last), from: s.end, w: datafs.Window{File: s.f, End: size}}
	sc.verifies = !s.readOnly
	var end int64
	var torn *datafs.Defect
	scan := func() (err error) {
		end, torn, err = sc.scan(ctx, s.end)
		return err
	}
	var err error
	if summed, _ := s.f.Committed(); s.end < summed { // damage would mislead the index
		err = s.whileChecking(scan)
		s.f.lost.markIndexed()
	} else {
		err = scan()
	}
	if err != nil {
		return nil, nil, err
	}
	s.end, s.last, s.highestOID = end, sc.last, s.index.HighestGiven()
	return sc, torn, s.checkBeforeTail(ctx, sc)
}

const (
	// rewriteIndexed is the number of statuses that syncTail rewrites even if the index file covers
	// them. The index implies that they were durable, but perhaps on another disk.
	rewriteIndexed = 64
	rewriteWindow  = 4 << 10
)

// syncTail makes the last transactions durable. If the fsync of their Finish failed, their statuses
// may not have reached the disk, and on systems that forget failed writes they never will. No
// commit may build on that state. The same applies to all data after durableEnd; earlier data was
// synced before its statuses were written (rule G1). syncTail also writes the statuses of the
// transactions that the scan has finished.
func (s *Storage) syncTail(finished []datafs.TxnHeader, durableEnd int64) error {
	if s.readOnly || s.end == datafs.MagicLen || !s.sync && len(finished) == 0 {
		return nil
	}
	w := &datafs.Window{File: s.f, End: s.end, Backward: true, Buf: make([]byte, rewriteWindow)}
	savedEnd := s.saver.Saved()
	var last []datafs.TxnHeader
	for pos := s.end; pos > datafs.MagicLen && len(last) < commitqueue.MaxBatch && (pos > savedEnd || len(last) < rewriteIndexed); {
		h, bad, err := w.Before(pos)
		if errors.Is(err, syscall.EIO) && s.peers != nil && (pos <= savedEnd || s.f.FirstUncovered(pos-1, pos) == pos) {
			break // the first read of that sector repairs it
		}
		if err != nil {
			return s.ioError("open", err)
		}
		if bad != nil {
			break // damage in the indexed part, which the scan skipped
		}
		if h.Status != datafs.StatusCheckpoint {
			last = append(last, h)
		}
		pos = h.Pos
	}
	slices.Reverse(last)
	if s.sync && durableEnd < s.end {
		if err := s.f.Rewrite(durableEnd, s.end, s.maySkipRewrite); err != nil {
			return s.ioError("rewrite the last transactions", err)
		}
	}
	for i, h := range append(finished, last...) {
		err := s.f.Finish([]logfile.Txn{{Pos: h.Pos, End: h.Next(), Status: h.Status}}, false)
		if changes := i < len(finished); err != nil && (changes || !s.maySkipRewrite(h.Pos+logfile.StatusOffset, err)) {
			return s.ioError("rewrite the last transactions", err)
		}
	}
	if err := s.f.Sync(); err != nil {
		return s.ioError("open", fmt.Errorf("%w: %w", errSyncFailed, err))
	}
	s.queue.MarkDurable(s.end)
	return nil
}

// maySkipRewrite reports whether syncTail may omit the bytes at off, which it has failed to write again. A write that had
// to read its block shows that the page cache lacks it, so the disk has those bytes. The storage must open, because only
// then can its mirror replace the file (rule Q6).
func (s *Storage) maySkipRewrite(off int64, err error) bool {
	blocked := s.peers != nil && s.f.IsBlocked(off, err)
	if blocked {
		s.voter.rewrite.blockedAt = off
	}
	return blocked
}

// createWithUmask creates a missing lock file and blob directory with the permissions that the
// umask allows. See Options.UseUmask.
func createWithUmask(path string, opts Options) error {
	if !osfile.Exists(path) { // otherwise the lock file inherits the data file's permissions
		f, err := os.OpenFile(path+logfile.LockSuffix, os.O_RDWR|os.O_CREATE, 0o666)
		if err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	if opts.BlobDir == "" {
		return nil
	}
	return blobstore.CreateWithUmask(opts.BlobDir, opts.Durability == Sync)
}

var _ storage.Python2Holder = (*Storage)(nil)

// Python2 reports whether Python 2 wrote the file, in which case Python 3's FileStorage
// refuses to open it. It implements [storage.Python2Holder].
func (s *Storage) Python2() bool { return s.python2.Load() }

// readMagic reads the magic, which determines the Python version that can open the file. op names
// the operation in errors.
func (s *Storage) readMagic(op string) error {
	var m [datafs.MagicLen]byte
	if err := osfile.ReadFull(s.f, m[:], 0); err != nil {
		return s.ioError(op, err)
	}
	if !datafs.IsMagic(m[:]) {
		return s.corrupt(&datafs.Defect{Reason: "not a FileStorage file"})
	}
	s.python2.Store(string(m[:]) == datafs.MagicPython2)
	return nil
}

// adoptMagic lets the first transaction of an empty file set the magic, so that a copy of a Python
// 2 database is a Python 2 database. The caller holds the commit lock. The transaction's fsync also
// covers the magic.
func (s *Storage) adoptMagic(p *pending) error {
	python2 := p.t.meta.Python2
	if p.pos != datafs.MagicLen || python2 == s.python2.Load() {
		return nil
	}
	if err := s.f.Overwrite([]byte(datafs.MagicFor(python2)), 0); err != nil {
		return s.ioError("vote", err)
	}
	s.python2.Store(python2)
	return nil
}

// LockedError indicates that the file is already open for writing, either in another process
// (Python or Go) or by another [Storage] in this process.
type LockedError struct {
	Path string // the lock file, or the data file if that file itself is locked
	Err  error  // underlying system error
}

func (e *LockedError) Error() string {
	return fmt.Sprintf("%s is locked: another process has the storage open (%v)", e.Path, e.Err)
}

func (e *LockedError) Unwrap() error { return e.Err }

// LockedFile returns the path of the data file.
func (e *LockedError) LockedFile() string { return strings.TrimSuffix(e.Path, logfile.LockSuffix) }

// publicLockError converts the error of package logfile to a *LockedError, and returns others unchanged.
func publicLockError(err error) error {
	if locked, ok := errors.AsType[*logfile.LockedError](err); ok {
		return (*LockedError)(locked)
	}
	return err
}
