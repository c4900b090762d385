package filestorage

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// Space is reserved by allocating blocks beyond the end of the file (rule A3). The file's size and
// contents do not change, so Python, backups and crash recovery see no difference.

var _ storage.Reserver = (*Storage)(nil)

// reserveStep is the granularity of allocations, which keeps the file from fragmenting.
const reserveStep = 1 << 20

// reserved describes the space that reservations rely on.
type reserved struct {
	count       atomic.Int64 // reservations that have not been released
	end         int64        // end of the latest one; guarded by Storage.commit
	pathChecked time.Time    // when checkPath last succeeded; guarded by Storage.commit
	supported   bool         // the file system is known to preallocate; guarded by Storage.commit
}

// Reserve validates plans and allocates size bytes after the last transaction. It implements
// [storage.Reserver], on Linux with ext4, XFS or tmpfs.
func (s *Storage) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	var none storage.Reservation
	if voter != storage.Storage(s) {
		return none, &storage.UnsupportedError{Storage: voter.Name(), Capability: "Reserver"}
	}
	if err := s.enter(); err != nil {
		return none, err
	}
	defer s.calls.Done()
	if err := s.lockCommit(ctx); err != nil {
		return none, err
	}
	defer func() { <-s.commit }()
	if err := s.writable(); err != nil {
		return none, err
	}
	if err := s.checkFileIntact(); err != nil {
		return none, err
	}
	var rejected []storage.OID
	for _, p := range plans {
		cur, err := s.stateOf(ctx, p.OID)
		if err != nil {
			return none, err
		}
		c := change{kind: kindStore, oid: p.OID, tid: p.Serial}
		if p.Check {
			c.kind = kindCheck
		}
		if c.validate(cur) != nil || !p.Check && storage.CheckStoredOID(p.OID, p.Serial) != nil {
			rejected = append(rejected, p.OID)
		}
	}
	s.mu.RLock()
	tail, last := s.tail, s.tailTID
	s.mu.RUnlock()
	end := tail + max(size, 1)
	if err := s.allocate(tail, end); err != nil {
		return none, err
	}
	s.reserved.end = end
	s.reserved.count.Add(1)
	return storage.Reservation{Rejected: rejected, Last: last, Release: func() { s.reserved.count.Add(-1) }}, nil
}

// pathCheckValidity is how long votes rely on an earlier checkPath while space is reserved.
// It is about one fsync, during which the file can be removed unnoticed in any case.
const pathCheckValidity = time.Millisecond

// checkBeforeVote is checkFileIntact, except that it shares a recent check of the path while space
// is reserved: prepared transactions vote right after their Reserve. The caller holds the commit
// lock.
func (s *Storage) checkBeforeVote() error {
	if s.reserved.count.Load() > 0 && time.Since(s.reserved.pathChecked) < pathCheckValidity {
		return s.checkTail()
	}
	return s.checkFileIntact()
}

// allocate allocates at least the bytes between from and to. It always asks the file system, which
// proves that the file is writable. The caller holds the commit lock.
func (s *Storage) allocate(from, to int64) error {
	err := errors.ErrUnsupported
	if f, ok := s.f.file.(diskFile); ok && (s.reserved.supported || osfile.Preallocates(f.File)) {
		s.reserved.supported = true
		if err = osfile.Allocate(f.File, from, to+reserveStep-to%reserveStep); osfile.IsFull(err) {
			err = osfile.Allocate(f.File, from, to)
		}
	}
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		return &storage.UnsupportedError{Storage: s.path, Capability: "Reserver"}
	case err != nil:
		return s.ioError("reserve", err)
	}
	return nil
}

// reserveAgain restores the reservations after a truncation at end has freed their space. The
// caller holds the commit lock.
func (s *Storage) reserveAgain(end int64) {
	if s.reserved.count.Load() == 0 || s.reserved.end <= end {
		return
	}
	if err := s.allocate(end, s.reserved.end); err != nil {
		s.log.Warn("cannot restore the space reserved for prepared transactions", "backend", s.path, "err", err)
	}
}

// Foretell always returns false.
//
// Deprecated: Use [Storage.Reserve].
func (s *Storage) Foretell(storage.Storage, []storage.Plan, int64) bool { return false }

// Packs always returns 0.
//
// Deprecated: Only callers of Foretell needed it.
func (s *Storage) Packs() uint64 { return 0 }
