package filestorage

import (
	"context"
	"errors"
	"io"
	"iter"

	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// saveBatch is the number of entries that a snapshot copies at a time under mu.
const saveBatch = 2048

// errStaleSnapshot indicates that a snapshot became invalid before it was saved.
var errStaleSnapshot = errors.New("transactions were truncated or packed, or too many objects changed, while the index was being saved")

// indexSnapshot is the index as of one position, while commits continue (rule X1). The index records the
// old positions of changed objects, which the snapshot restores.
type indexSnapshot struct {
	s           *Storage
	src         *source
	index       *oidindex.Index
	end         int64
	truncations uint64
}

// snapshotIndex implements indexsaver.Config.Snapshot.
func (s *Storage) snapshotIndex() (_ indexsaver.Snapshot, release func(), _ error) {
	m := &indexSnapshot{s: s}
	err := m.begin()
	if errors.Is(err, errStaleSnapshot) {
		if err = s.queue.LockDrained(context.Background()); err == nil { // Close cancels it
			err = m.begin()
			s.queue.Unlock()
		}
	}
	if err != nil {
		return indexsaver.Snapshot{}, nil, err
	}
	snap := s.encodeIndex(m.entries, m.end)
	snap.Sums, snap.Stale = m.src.WriteSums, m.stale
	if m.src.lost.mayMisleadIndex() {
		snap.Write = nil
	}
	return snap, m.release, nil
}

// begin returns errStaleSnapshot while published transactions may not be durable (rule X2).
func (m *indexSnapshot) begin() error {
	s := m.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.writableLocked(); err != nil {
		return err
	}
	if len(s.queue.Deferred()) > 0 {
		return errStaleSnapshot
	}
	s.index.BeginSnapshot(s.end)
	m.src = s.f
	m.index = s.index
	m.end = s.end
	m.truncations = s.truncations.Load()
	return nil
}

func (m *indexSnapshot) release() {
	m.s.mu.Lock()
	defer m.s.mu.Unlock()
	m.index.EndSnapshot()
	m.src.savedSums.Store(nil) // this save may have overtaken a newer one
}

// stale returns an error if the snapshot can no longer be saved. That state is permanent.
func (m *indexSnapshot) stale() error {
	m.s.mu.RLock()
	defer m.s.mu.RUnlock()
	return m.staleLocked()
}

func (m *indexSnapshot) staleLocked() error {
	switch s := m.s; {
	case s.closed:
		return storage.ErrClosed
	case s.index != m.index || s.truncations.Load() != m.truncations || m.index.SnapshotLost():
		return errStaleSnapshot
	}
	return nil
}

// entries yields the entries in order. It stops early if the snapshot becomes stale.
func (m *indexSnapshot) entries(yield func(oidindex.Entry) bool) {
	batch := make([]oidindex.Entry, 0, saveBatch)
	for next, more := storage.OID(0), true; more; {
		batch, next, more = m.nextEntries(next, batch[:0])
		for _, e := range batch {
			if !yield(e) {
				return
			}
		}
	}
}

// nextEntries appends a batch of entries with oid ≥ from. If there are more, it also returns the oid at
// which to continue.
func (m *indexSnapshot) nextEntries(from storage.OID, batch []oidindex.Entry) (_ []oidindex.Entry, next storage.OID, more bool) {
	m.s.rlockSorted()
	defer m.s.mu.RUnlock()
	if m.staleLocked() != nil {
		return nil, 0, false
	}
	n := 0
	for e := range m.index.From(from) {
		if n == saveBatch {
			return batch, e.OID, true
		}
		n++
		if was, there := m.index.AtSnapshot(e); there {
			batch = append(batch, was)
		}
	}
	return batch, 0, false
}

// encodeIndex returns the index file that has the given entries.
func (s *Storage) encodeIndex(entries iter.Seq[oidindex.Entry], end int64) indexsaver.Snapshot {
	return indexsaver.Snapshot{End: end, Write: func(w io.Writer) error {
		return oidindex.WriteSummed(w, entries, end, s.python2.Load(), s.tidOrderTrailer)
	}}
}

// saveIndex saves the index of all committed transactions. The caller has exclusive access to the
// storage.
func (s *Storage) saveIndex() error {
	s.trySaveSums()
	if s.f.lost.mayMisleadIndex() {
		return nil
	}
	s.index.Sort()
	return s.saver.Save(s.encodeIndex(s.index.From(0), s.end))
}

// invalidateIndex is Saver.Invalidate for the holder of the commit lock.
func (s *Storage) invalidateIndex() (done func(), err error) {
	defer s.f.savedSums.Store(nil)
	return s.saver.Invalidate()
}
