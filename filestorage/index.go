package filestorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// loadIndex loads the index file if it matches the data file of size bytes. It then sets s.index,
// s.end, s.last and s.savedEnd.
func (s *Storage) loadIndex(ctx context.Context, size int64) {
	f, err := os.Open(s.path + indexSuffix)
	if isMissing(err) {
		return
	}
	if err == nil {
		err = s.useIndex(ctx, f, size)
		_ = f.Close() // only read
	}
	if err != nil {
		s.f.check.Store(nil)
		s.log.Warn("ignoring the index and scanning the whole data file", "backend", s.path, "reason", err)
	}
}

func (s *Storage) useIndex(ctx context.Context, f *os.File, size int64) error {
	info, err := f.Stat()
	if err != nil {
		return err
	}
	task := progress.Start(ctx, "loading the index of "+s.path)
	defer task.End()
	x, end, err := oidindex.Read(&openReader{openProgress: openProgress{ctx: ctx, task: task, end: info.Size()}, r: f}, info.Size(), tidOrderLen)
	if err != nil {
		return err
	}
	if end > size {
		return fmt.Errorf("%w: the index ends at offset %d, the data file at %d", oidindex.ErrInvalid, end, size)
	}
	known, err := s.loadTIDOrder(ctx, x, f, info.Size(), end)
	if err != nil {
		return err
	}
	last, err := s.validateIndex(x, end)
	if err != nil {
		return err
	}
	s.index, s.end, s.last, s.savedEnd = x, end, last, end
	if !known && s.f.check.Load() == nil {
		s.savedEnd = 0 // save it at once, so that the next open need not scan the tids
	}
	return nil
}

// Limits on how much of the data file is compared with a loaded index.
const (
	validateTransactions = 1000
	validateRecords      = 1000 // per transaction
	validateEnough       = 256  // objects after which no further transaction is compared
	validateObjects      = 256
	// validateBytes ends the comparison of the last transactions once validateLeast records are compared.
	// A log that keeps rewriting a few large objects would otherwise be read up to the other limits.
	validateBytes = 1 << 20
	validateLeast = 16
)

// validateIndex checks that x can be the index of the file up to end, and returns the last tid.
// Like ZODB's _check_sanity, it compares the last transactions, including at least one with
// records. It also compares a sample of the objects.
func (s *Storage) validateIndex(x *oidindex.Index, end int64) (storage.TID, error) {
	var last storage.TID
	v := &indexValidation{f: s.f.file, x: x, seen: make(map[storage.OID]struct{})}
	w, seen := &window{r: v, end: end, back: true, grows: true}, v.seen
	for pos, n := end, 0; pos > magicLen && len(seen) < validateEnough && !v.spent(); n++ {
		h, bad, err := w.before(pos)
		if err != nil {
			return 0, err
		}
		if bad != nil || n == validateTransactions || h.status == statusCheckpoint {
			if len(seen) > 0 {
				break // not the fault of the index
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
			continue // not indexed
		}
		if err := v.transaction(h); err != nil {
			return 0, err
		}
	}
	if len(seen) == 0 && x.Len() > 0 {
		return 0, fmt.Errorf("%w: the index has objects, but the data file has none", oidindex.ErrInvalid)
	}
	return last, s.validateSample(x, end, last)
}

// indexValidation is the state of validateIndex. It reads the data file, and counts the bytes.
type indexValidation struct {
	f       io.ReaderAt
	x       *oidindex.Index
	seen    map[storage.OID]struct{} // objects of the transactions that were compared
	bytes   int
	records int
}

func (v *indexValidation) ReadAt(b []byte, off int64) (int, error) {
	v.bytes += len(b)
	return v.f.ReadAt(b, off)
}

func (v *indexValidation) spent() bool { return v.bytes > validateBytes && v.records >= validateLeast }

// transaction compares the index with the transaction h, skipping the objects seen in later
// transactions.
func (v *indexValidation) transaction(h txnHeader) error {
	w := &window{r: v, end: h.next(), grows: true}
	var here []storage.OID
	for pos, n := h.records(), 0; pos < h.end() && n < validateRecords && !v.spent(); n++ {
		v.records++
		rec, bad, err := w.record(pos, h)
		if err != nil {
			return err
		}
		if bad != nil {
			return fmt.Errorf("%w: %v", oidindex.ErrInvalid, bad)
		}
		// A later position within h belongs to a second record of the object.
		at := v.x.Get(rec.oid)
		if _, later := v.seen[rec.oid]; !later && (at < pos || at >= h.end()) {
			return fmt.Errorf("%w: object %v is at %d, not at %d", oidindex.ErrInvalid, rec.oid, pos, at)
		}
		here = append(here, rec.oid)
		pos = rec.next()
	}
	for _, oid := range here {
		v.seen[oid] = struct{}{}
	}
	return nil
}

// validateSample checks the positions of all objects in a small index, or of an even sample in a
// large one. An index of a log with out-of-order tids is usable only if it records that; see
// tidorder.go.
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

// Suffixes of the index files.
const (
	indexSuffix = ".index"
	indexTemp   = ".index.index_tmp" // the name that Python uses
)

// readIndexFile reads the index file of the storage at path. It returns nil if there is none.
func readIndexFile(path string) (x *oidindex.Index, end int64, err error) {
	f, err := os.Open(path + indexSuffix)
	if isMissing(err) {
		return nil, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	}
	return oidindex.Read(f, info.Size(), tidOrderLen)
}

// Saving the index while the storage is in use.
//
// One goroutine, saveLoop, writes the index file whenever enough has been committed. Commits and
// reads continue meanwhile. It writes a snapshot with two properties:
//
//   - X1: The snapshot has the objects exactly as they were at one log position, which the file
//     records. An entry of a later transaction would be wrong, although Open scans the log from that
//     position: a deferred transaction can be lost in a crash, and another one written in its place.
//     Python rejects such a file too. The index therefore records the old positions of changed
//     objects, and the saver, which copies a few thousand entries at a time under mu, restores them.
//   - X2: Everything before that position is durable, because the snapshot is taken when no deferred
//     transaction is queued. A crash therefore cannot leave the log shorter than the index.
//
// The file is written under a temporary name, fsynced and renamed. A crash leaves the old or the
// new file, and both are valid:
//
//   - X3: An index file stays valid until data before its position is truncated or moved.
//     TruncateAfter and Pack remove it durably first, and hold s.renaming from then until the storage
//     has changed. The saver holds the same lock while it checks for such a change and renames, so a
//     stale index never appears afterwards.
//
// Failures are only logged, because they merely slow down the next open.

const (
	// defaultSaveAfter bounds the bytes that Open scans after a crash, unless the index file itself
	// is larger.
	defaultSaveAfter = 64 << 20
	// saveTransactions is the number of transactions that trigger a save, provided that they are
	// larger than the index file.
	saveTransactions = 10_000
	// bulkSaveFactor is how many times the size of the index file a copy appends between two saves. They
	// would otherwise take half of the disk's bandwidth.
	bulkSaveFactor = 32
	// saveBatch is the number of entries that the saver copies at a time under mu.
	saveBatch = 2048
)

// errStaleSnapshot indicates that a snapshot became invalid before it was saved.
var errStaleSnapshot = errors.New("transactions were truncated or packed, or too many objects changed, while the index was being saved")

// startAutosave enables background saves. After a crash, one may be due at once.
func (s *Storage) startAutosave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.autosave = s.saveAfter >= 0
	s.requestSaveLocked()
}

// requestSaveLocked wakes the saver if a save is due, and starts it if necessary. Close stops the
// saver and waits for it.
func (s *Storage) requestSaveLocked() {
	if !s.autosave || s.closed {
		return
	}
	size := s.end - max(s.savedEnd, s.attemptedEnd)
	due := size >= s.saveAfter
	if s.saveAfter == 0 {
		least := oidindex.EntrySize * int64(s.index.Len())
		if len(s.deferred) > 0 {
			least *= bulkSaveFactor
		}
		due = (size >= defaultSaveAfter || s.unsaved >= saveTransactions) && size >= least
	}
	if !due {
		return
	}
	if !s.saverStarted {
		s.saverStarted = true
		s.saver.Go(s.saveLoop)
	}
	select {
	case s.saveDue <- struct{}{}:
	default: // already requested
	}
}

// saveLoop saves the index on request until the storage is closed.
func (s *Storage) saveLoop() {
	for {
		select {
		case <-s.closing:
			return
		case <-s.saveDue:
		}
		end, err := s.saveSnapshot()
		if err == nil {
			s.log.Debug("saved the index", "backend", s.path, "offset", end)
		} else if !errors.Is(err, storage.ErrClosed) {
			s.log.Warn("failed to save the index", "backend", s.path, "err", err)
		}
	}
}

// indexSnapshot identifies the state of the index that is being saved.
type indexSnapshot struct {
	index       *oidindex.Index
	end         int64
	truncations uint64
}

// saveSnapshot saves the current index and returns the position that it covers.
func (s *Storage) saveSnapshot() (int64, error) {
	m, err := s.beginSnapshot()
	if err != nil {
		return 0, err
	}
	defer s.endSnapshot(m)
	temp := s.path + indexTemp
	var failed error
	err = s.writeIndexFile(indexTemp, s.snapshotEntries(m, &failed), m.end)
	if err == nil && failed == nil {
		failed = s.installIndex(m)
	}
	if err = errors.Join(err, failed); err != nil {
		return 0, errors.Join(err, removeIfExists(s.dir, temp))
	}
	return m.end, nil
}

// beginSnapshot takes a snapshot, which endSnapshot releases. There is at most one at a time.
func (s *Storage) beginSnapshot() (*indexSnapshot, error) {
	if m, err := s.trySnapshot(); m != nil || err != nil {
		return m, err
	}
	// Wait until the deferred transactions are durable (X2).
	if err := s.lockDrained(context.Background()); err != nil { // Close cancels it
		return nil, err
	}
	defer func() { <-s.commit }()
	m, err := s.trySnapshot()
	if m == nil && err == nil {
		err = errStaleSnapshot
	}
	return m, err
}

func (s *Storage) trySnapshot() (*indexSnapshot, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writableLocked(); err != nil {
		return nil, err
	}
	if len(s.deferred) > 0 {
		return nil, nil
	}
	s.attemptedEnd, s.unsaved = s.end, 0
	select {
	case <-s.saveDue: // commits have repeated the request that this snapshot answers
	default:
	}
	s.index.BeginSnapshot(s.end)
	return &indexSnapshot{s.index, s.end, s.truncations.Load()}, nil
}

func (s *Storage) endSnapshot(m *indexSnapshot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.index.EndSnapshot()
}

// staleLocked returns an error if the snapshot can no longer be saved.
func (s *Storage) staleLocked(m *indexSnapshot) error {
	switch {
	case s.closed:
		return storage.ErrClosed
	case s.index != m.index || s.truncations.Load() != m.truncations || m.index.SnapshotLost():
		return errStaleSnapshot
	}
	return nil
}

// snapshotEntries yields the entries of the snapshot in order. It sets *failed if it stops early.
func (s *Storage) snapshotEntries(m *indexSnapshot, failed *error) iter.Seq[oidindex.Entry] {
	return func(yield func(oidindex.Entry) bool) {
		batch := make([]oidindex.Entry, 0, saveBatch)
		for next, more := storage.OID(0), true; more; {
			var err error
			if batch, next, more, err = s.nextEntries(m, next, batch[:0]); err != nil {
				*failed = err
				return
			}
			for _, e := range batch {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// nextEntries appends a batch of snapshot entries with oid ≥ from. If there are more, it also
// returns the oid at which to continue.
func (s *Storage) nextEntries(m *indexSnapshot, from storage.OID, batch []oidindex.Entry) (_ []oidindex.Entry, next storage.OID, more bool, err error) {
	s.rlockSorted()
	defer s.mu.RUnlock()
	if err := s.staleLocked(m); err != nil {
		return nil, 0, false, err
	}
	n := 0
	for e := range m.index.From(from) {
		if n == saveBatch {
			return batch, e.OID, true, nil
		}
		n++
		if was, there := m.index.AtSnapshot(e); there {
			batch = append(batch, was)
		}
	}
	return batch, 0, false, nil
}

// rlockSorted acquires mu for reading, with the index sorted.
func (s *Storage) rlockSorted() {
	s.mu.RLock()
	for !s.index.Sorted() { // rare, because new oids mostly arrive in order
		s.mu.RUnlock()
		s.mu.Lock()
		s.index.Sort()
		s.mu.Unlock()
		s.mu.RLock()
	}
}

// installIndex renames the written index file into place, unless the snapshot is stale (X3).
func (s *Storage) installIndex(m *indexSnapshot) error {
	defer s.lockRenames()()
	s.mu.RLock()
	err := s.staleLocked(m)
	s.mu.RUnlock()
	if err != nil {
		return err
	}
	if err := s.dir.Rename(s.path+indexTemp, s.path+indexSuffix); err != nil {
		return err
	}
	s.mu.Lock()
	s.savedEnd = m.end
	s.mu.Unlock()
	return nil
}

// lockRenames acquires s.renaming, which is only held briefly, and returns the function that
// releases it.
func (s *Storage) lockRenames() (release func()) {
	s.renaming <- struct{}{}
	return func() { <-s.renaming }
}

// writeIndexFile writes and fsyncs an index file under the given temporary suffix.
func (s *Storage) writeIndexFile(suffix string, entries iter.Seq[oidindex.Entry], end int64) error {
	f, err := s.dir.Create(s.path + suffix)
	if err != nil {
		return err
	}
	if s.sync {
		f = &pacedFile{file: f}
	}
	w := newOffsetWriter(f).start(0)
	if err = oidindex.WriteSummed(w, entries, end, s.python2.Load(), s.tidOrderTrailer); err == nil {
		err = w.Flush()
	}
	if err == nil && s.sync {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// saveIndex saves the index of all committed transactions. The caller has exclusive access to the
// storage.
func (s *Storage) saveIndex() error {
	s.index.Sort()
	err := s.writeIndexFile(indexTemp, s.index.From(0), s.end)
	if err == nil {
		err = s.dir.Rename(s.path+indexTemp, s.path+indexSuffix)
	}
	if err != nil {
		return errors.Join(err, removeIfExists(s.dir, s.path+indexTemp))
	}
	s.savedEnd = s.end
	return nil
}
