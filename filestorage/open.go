package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Open opens or creates the FileStorage at path. If the last write was interrupted, Open
// truncates the torn tail; see [Storage.Repaired]. Without a usable index file it scans the
// whole file, which ctx can cancel.
//
// Open returns a [*LockedError] if another process has the file open for writing, and a
// [*storage.CorruptError] for damage that a torn write does not explain.
func Open(ctx context.Context, path string, opts Options) (*Storage, error) {
	return openWith(ctx, path, opts, func(f file) file { return f })
}

// openWith is Open with a file that tests can wrap.
func openWith(ctx context.Context, path string, opts Options, wrap func(file) file) (*Storage, error) {
	if opts.Durability != Sync && opts.Durability != NoSync {
		return nil, &storage.InvalidError{Op: "open", Reason: fmt.Sprintf("unknown durability %d", opts.Durability)}
	}
	// Before the lock, so that nothing is left beside a mistyped path.
	_, err := os.Stat(path)
	if isMissing(err) && exists(path+oldSuffix) && exists(path+packSuffix) {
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
	s := newStorage(path, opts)
	if !opts.ReadOnly {
		if s.lock, err = lockFile(path+lockSuffix, path); err != nil {
			return nil, err
		}
	}
	err = s.openFile(ctx, opts, wrap)
	if err == nil && !opts.ReadOnly {
		err = s.removePackLeftovers()
	}
	if err == nil {
		s.recoverJournal()
	}
	if err == nil && opts.BlobDir != "" {
		s.blobs, err = openBlobDir(opts.BlobDir, s.readOnly, s.sync)
		s.orphanFilter = newBlobFilter(s.blobs)
		s.blobsMissed = err == nil && s.blobs.isNew && s.tail > magicLen
		if err == nil {
			err = s.unifyLayout(ctx)
		}
	}
	if err == nil {
		if s.readOnly {
			return s, nil
		}
		s.startAutosave()
		s.startSweep()
		if err := s.appendCoveringTxn(ctx); err != nil {
			return nil, errors.Join(err, s.Close())
		}
		return s, nil
	}
	errs := []error{err}
	if s.f != nil {
		errs = append(errs, s.f.close())
	}
	if s.lock != nil {
		errs = append(errs, unlockFile(s.lock))
	}
	return nil, errors.Join(errs...)
}

// newStorage returns a storage without its file.
func newStorage(path string, opts Options) *Storage {
	s := &Storage{
		path: path, readOnly: opts.ReadOnly, sync: opts.Durability == Sync, clock: opts.Clock, log: opts.Logger,
		commit: make(chan struct{}, 1), syncing: make(chan struct{}, 1), following: make(chan struct{}, 1),
		packing: make(chan struct{}, 1), closing: make(chan struct{}), done: make(chan struct{}),
		realPath: path, dir: osDir{path}, dropOld: opts.PackDropOld, flushAfter: flushAfter,
		saveAfter: opts.SaveIndexAfter, saveDue: make(chan struct{}, 1), renaming: make(chan struct{}, 1),
		spills: make(map[*spill]struct{}), replaced: make(map[*source]struct{}), queuedAt: make(map[storage.OID]int64),
		index: oidindex.New(), end: magicLen, tail: magicLen,
	}
	if s.clock == nil {
		s.clock = time.Now
	}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	return s
}

func (s *Storage) openFile(ctx context.Context, opts Options, wrap func(file) file) error {
	flags := os.O_RDWR
	if !opts.MustExist {
		flags |= os.O_CREATE
	}
	if s.readOnly {
		flags = os.O_RDONLY
	}
	mode := fs.FileMode(privateFile)
	if opts.UseUmask {
		mode = 0o666
	}
	f, err := os.OpenFile(s.path, flags, mode)
	if err != nil {
		return err
	}
	s.realPath = osfile.RealPath(s.path)
	s.attach(wrap(diskFile{f}))
	if !s.readOnly {
		if err := lockData(f); err != nil {
			return err
		}
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if size := info.Size(); size > magicLen {
		return s.load(ctx, size)
	}
	return s.initEmpty(info.Size())
}

func (s *Storage) attach(f file) {
	s.f = newSource(f)
	s.writer = newOffsetWriter(f)
}

// initEmpty makes a file of at most magicLen bytes an empty storage. Such a file is
// empty, or new, and then some of its bytes may never have reached the disk.
func (s *Storage) initEmpty(size int64) error {
	b := make([]byte, size)
	if err := osfile.ReadFull(s.f, b, 0); err != nil {
		return s.ioError("open", err)
	}
	if string(b) == magic || string(b) == magicPython2 {
		s.python2.Store(string(b) == magicPython2)
		return nil
	}
	for i, c := range b {
		if c != 0 && c != magic[i] {
			return s.corrupt(&defect{reason: "not a FileStorage file"})
		}
	}
	if s.readOnly {
		return nil
	}
	if _, err := s.f.WriteAt([]byte(magic), 0); err != nil {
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
	if err := osfile.SyncParent(s.realPath); err != nil {
		return s.ioError("create", err)
	}
	return nil
}

// load reads a file of size bytes: the index file, if it is one of this file, and
// what it does not cover.
func (s *Storage) load(ctx context.Context, size int64) error {
	if err := s.readMagic("open"); err != nil {
		return err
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
	if err != nil {
		return err
	}
	rewritten := false
	if torn != nil {
		if rewritten, err = s.classifyMismatches(ctx, sc.from, durableEnd, torn); err != nil {
			return err
		}
	}
	if torn != nil && !rewritten { // it is in the index already, with what follows it
		if sc, tear, err = s.readLog(ctx, torn.pos); err != nil {
			return err
		}
		if tear == nil {
			tear = torn
		}
	}
	indexed := s.savedEnd != 0 && !rewritten // a later Open must not mistake rewritten transactions for a tear
	if tear != nil {
		if err := s.checkInFlight(sc, tear, size); err != nil {
			return err
		}
		if err := s.truncateTorn(tear, size); err != nil {
			return err
		}
	}
	if err := s.syncTail(sc.finished, durableEnd); err != nil {
		return err
	}
	s.tail, s.tailTID = s.end, s.last
	s.f.setOrder(sc.order)
	s.f.extend(s.end)
	if s.last > storage.MaxGivenTID {
		s.log.Error("commits are impossible: the last transaction id is too large", "hint", `run "zeoraid fs recover" to write a copy that accepts commits`, "backend", s.path, "tid", s.last)
	} else if now := storage.TIDFromTime(s.clock()); s.last > now {
		s.log.Warn("last transaction id is in the future", "backend", s.path, "tid", s.last)
	}
	if !indexed && !s.readOnly && s.end > magicLen {
		if err := s.saveIndex(); err != nil {
			// It would only make the next open slow.
			s.log.Warn("failed to save the index", "backend", s.path, "err", err)
		}
	}
	return nil
}

// readLog reads the index file, if it is one of this file, and what it does not cover of the
// first size bytes. It returns what is torn there, nil if nothing is.
func (s *Storage) readLog(ctx context.Context, size int64) (*scanner, *defect, error) {
	s.index, s.end, s.last, s.savedEnd = oidindex.New(), magicLen, 0, 0
	s.loadIndex(ctx, size)
	sc := &scanner{s: s, index: s.index, last: s.last, order: s.f.orderAfter(s.last), from: s.end, w: window{r: s.f.file, end: size}}
	end, torn, err := sc.scan(ctx, s.end)
	if err != nil {
		return nil, nil, err
	}
	s.end, s.last, s.highestOID = end, sc.last, s.index.HighestGiven()
	return sc, torn, nil
}

const (
	// rewriteIndexed is how many transactions syncTail makes durable although they are in
	// the index file, which is written when they are: the disk may have been another one.
	rewriteIndexed = 64
	rewriteWindow  = 4 << 10
)

// syncTail makes the last transactions durable. If the sync of their Finish failed,
// their statuses may be on their way to the disk still, or, on systems that forget what
// they could not write, only in memory; another commit must not build on that. The same
// goes for all that lies behind solid; the other bytes were synced before the statuses were
// written (rule G1 of group.go). It
// also writes the statuses of those that the scan has finished.
func (s *Storage) syncTail(finished []txnHeader, durableEnd int64) error {
	if s.readOnly || s.end == magicLen || !s.sync && len(finished) == 0 {
		return nil
	}
	w := &window{r: s.f.file, end: s.end, back: true, buf: make([]byte, rewriteWindow)}
	var last []txnHeader
	for pos := s.end; pos > magicLen && len(last) < maxBatch && (pos > s.savedEnd || len(last) < rewriteIndexed); {
		h, bad, err := w.before(pos)
		if err != nil {
			return s.ioError("open", err)
		}
		if bad != nil {
			break // damage that the index hides from the scan
		}
		if h.status != statusCheckpoint {
			last = append(last, h)
		}
		pos = h.pos
	}
	slices.Reverse(last)
	if s.sync && durableEnd < s.end {
		if err := s.rewriteRange(durableEnd, s.end); err != nil {
			return err
		}
	}
	for _, h := range append(finished, last...) {
		if _, err := s.f.WriteAt([]byte{byte(h.status)}, h.pos+statusOffset); err != nil {
			return s.ioError("open", err)
		}
	}
	if err := s.f.Sync(); err != nil {
		return s.ioError("open: fsync", err)
	}
	s.checksums.durableEnd = s.end
	return nil
}

// loadIndex takes over the index file, if there is one that fits the file of size
// bytes: it sets index, end, last and saved.
func (s *Storage) loadIndex(ctx context.Context, size int64) {
	f, err := os.Open(s.path + indexSuffix)
	if isMissing(err) {
		return
	}
	if err == nil {
		err = s.useIndex(ctx, f, size)
		_ = f.Close() // it was only read
	}
	if err != nil {
		s.log.Warn("ignoring the index and scanning the whole data file", "backend", s.path, "reason", err)
	}
}

func (s *Storage) useIndex(ctx context.Context, f *os.File, size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	x, end, err := oidindex.Read(f, info.Size(), tidOrderLen)
	if err != nil {
		return err
	}
	if end > size {
		return fmt.Errorf("%w: the index ends at offset %d, the data file at %d", oidindex.ErrInvalid, end, size)
	}
	known, err := s.loadTIDOrder(ctx, f, info.Size(), end)
	if err != nil {
		return err
	}
	last, err := s.validateIndex(x, end)
	if err != nil {
		return err
	}
	s.index, s.end, s.last, s.savedEnd = x, end, last, end
	if !known {
		s.savedEnd = 0 // so that it is saved at once, and the next open does not read everything again
	}
	return nil
}

// How much of the file is compared with an index that was read.
const (
	validateTransactions = 1000
	validateRecords      = 1000 // of one transaction
	validateEnough       = 256  // records after which no other transaction is compared
	validateObjects      = 256
)

// validateIndex tells whether x can be the index of the file up to end: the last transactions
// before it are there as the index says, one that has records at least, as in ZODB's
// _check_sanity, and a sample of the objects is. It returns the last tid.
func (s *Storage) validateIndex(x *oidindex.Index, end int64) (storage.TID, error) {
	var last storage.TID
	w := &window{r: s.f.file, end: end, back: true}
	seen := make(map[storage.OID]struct{})
	for pos, n := end, 0; pos > magicLen && len(seen) < validateEnough; n++ {
		h, bad, err := w.before(pos)
		if err != nil {
			return 0, err
		}
		if bad != nil || n == validateTransactions || h.status == statusCheckpoint {
			if len(seen) > 0 {
				break // the index has nothing to do with it
			}
			return 0, fmt.Errorf("%w: no transaction ends at %d: %v", oidindex.ErrInvalid, pos, bad)
		}
		if pos == end {
			last = h.tid
		}
		if h.tid > last && s.f.order.Load() == nil {
			return 0, fmt.Errorf("%w: transaction %v is later than the last one, %v", oidindex.ErrInvalid, h.tid, last)
		}
		pos = h.pos
		if h.status == statusUndone {
			continue // has nothing to compare
		}
		if err := s.validateTransaction(x, h, seen); err != nil {
			return 0, err
		}
	}
	if len(seen) == 0 && x.Len() > 0 {
		return 0, fmt.Errorf("%w: the index has objects, but the data file has none", oidindex.ErrInvalid)
	}
	return last, s.validateSample(x, end, last)
}

// validateTransaction compares the index with the transaction h, but for the objects seen
// in later ones, and adds those of this one.
func (s *Storage) validateTransaction(x *oidindex.Index, h txnHeader, seen map[storage.OID]struct{}) error {
	w := &window{r: s.f.file, end: h.next()}
	var here []storage.OID
	for pos, n := h.records(), 0; pos < h.end() && n < validateRecords; n++ {
		rec, bad, err := w.record(pos, h)
		if err != nil {
			return err
		}
		if bad != nil {
			return fmt.Errorf("%w: %v", oidindex.ErrInvalid, bad)
		}
		// A later position is that of a second record of the object.
		at := x.Get(rec.oid)
		if _, later := seen[rec.oid]; !later && (at < pos || at >= h.end()) {
			return fmt.Errorf("%w: object %v is at %d, not at %d", oidindex.ErrInvalid, rec.oid, pos, at)
		}
		here = append(here, rec.oid)
		pos = rec.next()
	}
	for _, oid := range here {
		seen[oid] = struct{}{}
	}
	return nil
}

// validateSample looks whether objects are where the index says: all of them in a small
// one, some of pages evenly spread in a large one. The index of a log whose tids step back is
// of no use unless it says so, see steps.go.
func (s *Storage) validateSample(x *oidindex.Index, end int64, last storage.TID) error {
	v, buf := s.committerView(end), make([]byte, maxRecordHeaderLen)
	for e := range x.Sample(validateObjects) {
		h, _, err := v.recordAt(e.Pos, end, e.OID, buf)
		if err != nil {
			return fmt.Errorf("%w: %w", oidindex.ErrInvalid, err)
		}
		if h.tid > last && s.f.order.Load() == nil {
			return fmt.Errorf("%w: object %v has a later transaction than the last one, %v", oidindex.ErrInvalid, e.OID, h.tid)
		}
	}
	return nil
}

// Suffixes of the files beside the data.
const (
	indexSuffix = ".index"
	indexTemp   = ".index.index_tmp" // the name that Python uses
)
