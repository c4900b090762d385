package filestorage

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"os"

	"github.com/zeoraid/raidstorage/internal/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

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
// of no use unless it says so, see tidorder.go.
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

// readIndexFile reads the index file of the storage at path: no index if there is
// none.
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

// How the index file is saved while the storage is used.
//
// One goroutine, saveLoop, writes it whenever enough was committed since. Commits
// and reads go on meanwhile. What is written is the index of one moment, of which two
// things matter:
//
//   - X1 It has the objects as they were at one position of the log, end, and says
//     so. An entry of a later transaction would be wrong, although Open reads the log
//     from end on again: if that transaction is lost in a crash, which a deferred one
//     may be, another may be written where it was. Python refuses such a file, too. So
//     the index notes where objects were before they change, see changes, and the
//     saver, which takes a few thousand entries at a time with mu held, undoes that.
//   - X2 All before end is on the disk for good: the moment is one at which no
//     transaction is shown that is not settled. So a crash cannot make the log shorter
//     than the index.
//
// The file is written under another name, synced, and renamed. A crash leaves the one
// before or the new one, both of which are right:
//
//   - X3 An index file is right as long as nothing before its end is cut off or moved.
//     TruncateAfter and Pack, which do that, remove it first, for good; naming is held
//     from there until the storage has changed, and by the saver while it looks whether
//     that has happened and renames. So no file of the time before comes after.
//
// Whatever fails here is logged: the next open takes longer then.

const (
	// defaultSaveAfter is how much of the log Open has to read at most, or about what
	// the index itself takes, if that is more.
	defaultSaveAfter = 64 << 20
	// saveTransactions is how many transactions are worth a save, if they are longer
	// than the index.
	saveTransactions = 10_000
	// saveBatch is how many entries the saver takes at a time with mu held.
	saveBatch = 2048
)

// errStaleSnapshot says that what was to be saved is of no use any more.
var errStaleSnapshot = errors.New("transactions were truncated or packed, or too many objects changed, while the index was being saved")

// startAutosave makes the saver work. It may be time at once, after a crash.
func (s *Storage) startAutosave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.autosave = s.saveAfter >= 0
	s.requestSaveLocked()
}

// requestSaveLocked wakes the saver if it is time, and starts it if there is none. Close
// ends it and waits.
func (s *Storage) requestSaveLocked() {
	if !s.autosave || s.closed {
		return
	}
	size := s.end - max(s.savedEnd, s.attemptedEnd)
	due := size >= s.saveAfter
	if s.saveAfter == 0 {
		due = (size >= defaultSaveAfter || s.unsaved >= saveTransactions) && size >= oidindex.EntrySize*int64(s.index.Len())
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
	default: // it is awake
	}
}

// saveLoop saves the index whenever it is asked to, until Close.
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

// indexSnapshot is what is saved.
type indexSnapshot struct {
	index       *oidindex.Index
	end         int64
	truncations uint64
}

// saveSnapshot saves the index of now, and returns up to where.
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

// beginSnapshot notes changes from now on; endSnapshot ends that. There is one at a time.
func (s *Storage) beginSnapshot() (*indexSnapshot, error) {
	if m, err := s.trySnapshot(); m != nil || err != nil {
		return m, err
	}
	// Deferred transactions are not on the disk yet: X2.
	if err := s.lockDrained(context.Background()); err != nil { // Close ends it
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
	s.index.BeginSnapshot()
	return &indexSnapshot{s.index, s.end, s.truncations.Load()}, nil
}

func (s *Storage) endSnapshot(m *indexSnapshot) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m.index.EndSnapshot()
}

// staleLocked returns why the moment cannot be saved, if so.
func (s *Storage) staleLocked(m *indexSnapshot) error {
	switch {
	case s.closed:
		return storage.ErrClosed
	case s.index != m.index || s.truncations.Load() != m.truncations || m.index.SnapshotLost():
		return errStaleSnapshot
	}
	return nil
}

// snapshotEntries yields the entries of the index at the moment, in order. It sets failed if
// they are not all.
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

// nextEntries appends entries of the moment with oid ≥ from, and returns from where to
// go on, if there are more.
func (s *Storage) nextEntries(m *indexSnapshot, from storage.OID, batch []oidindex.Entry) (_ []oidindex.Entry, next storage.OID, more bool, err error) {
	s.mu.RLock()
	for !m.index.Sorted() {
		s.mu.RUnlock()
		s.mu.Lock()
		m.index.Sort()
		s.mu.Unlock()
		s.mu.RLock()
	}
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

// installIndex gives the file that was written its name, unless it is stale: X3.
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

// lockRenames waits until nobody else changes what the index file is, and returns the
// function that ends this. Whoever holds it does little.
func (s *Storage) lockRenames() (release func()) {
	s.renaming <- struct{}{}
	return func() { <-s.renaming }
}

// writeIndexFile writes the file that becomes the index file, and syncs it.
func (s *Storage) writeIndexFile(suffix string, entries iter.Seq[oidindex.Entry], end int64) error {
	f, err := s.dir.Create(s.path + suffix)
	if err != nil {
		return err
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

// saveIndex writes the index of all finished transactions. It is called while
// nobody else uses the storage.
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
