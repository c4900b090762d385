package filestorage

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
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
	if err := s.completePostponed(); err != nil {
		return none, err
	}
	s.forgetHeaders()
	var rejected []storage.OID
	known := s.readSerials(ctx, len(plans), func(i int) (storage.OID, bool) { return plans[i].OID, true })
	for i, p := range plans {
		cur, err := s.revisionWith(ctx, p.OID, known.at(i))
		if err != nil {
			return none, err
		}
		deadline.Report(ctx)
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
	if err := s.holdSpare(); err != nil {
		return none, err
	}
	s.reserved.end = end
	s.reserved.count.Add(1)
	return storage.Reservation{Rejected: rejected, Last: last, Release: func() { s.reserved.count.Add(-1) }}, nil
}

// pathCheckValidity is how long votes rely on an earlier checkPath.
// It is about one fsync, during which the file can be removed unnoticed in any case.
const pathCheckValidity = time.Millisecond

// checkBeforeVote is checkFileIntact, except that votes in quick succession share a recent check of the
// path: those of deferred transactions, and those of prepared ones, which follow their Reserve. The
// caller holds the commit lock.
func (s *Storage) checkBeforeVote(deferred bool) error {
	if (deferred || s.reserved.count.Load() > 0) && time.Since(s.reserved.pathChecked) < pathCheckValidity {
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
		if err == nil && s.copiesOnWrite() { // a copy of the file may share its partly filled last block
			err = osfile.Unshare(f.File, from-1)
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
	if err := s.spare.retry(func() error { return s.allocate(end, s.reserved.end) }); err != nil {
		s.log.Warn("cannot restore the space reserved for prepared transactions", "backend", s.path, "err", err)
	}
}

// On a copy-on-write file system, a finish may need space that no vote can allocate: on btrfs for
// the status byte, and on XFS for the blocks that a copy of the file has shared since the vote. Votes
// therefore hold spare space in an unnamed file, which is released when such a write fails. This is
// not a guarantee, because another process may take the space first.

// spareBytes covers several copy-on-write extents of XFS, and the statuses of a round.
const spareBytes = 2 << 20

// spareSpace is that space.
type spareSpace struct {
	needed, known bool // the result of copiesOnWrite; guarded by Storage.commit

	mu   sync.Mutex // held during a retry, so that no vote takes the space back
	f    *os.File   // nil until a vote has created it
	held atomic.Bool
}

// copiesOnWrite reports whether the file needs spare space. The caller holds the commit lock.
func (s *Storage) copiesOnWrite() bool {
	if !s.spare.known {
		f, ok := s.f.file.(diskFile)
		s.spare.needed, s.spare.known = ok && osfile.CopiesOnWrite(f.File), true
	}
	return s.spare.needed
}

// holdSpare allocates the spare space unless it is held. It fails only if the disk is full. The
// caller holds the commit lock.
func (s *Storage) holdSpare() error {
	sp := &s.spare
	if sp.held.Load() || !s.copiesOnWrite() {
		return nil
	}
	sp.mu.Lock()
	defer sp.mu.Unlock()
	var err error
	if sp.f == nil {
		if sp.f, err = osfile.CreateUnnamed(filepath.Dir(s.realPath)); err != nil {
			return nil // commits need no inode, and no access to the directory
		}
	}
	if err = osfile.Allocate(sp.f, 0, spareBytes); err == nil {
		sp.held.Store(true)
		return nil
	}
	_ = sp.f.Truncate(0) // frees a partial allocation
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return s.ioError("allocate spare space", err)
	}
	return nil
}

// retry calls write, and if the disk is full, releases the spare space and calls it again.
func (sp *spareSpace) retry(write func() error) error {
	err := write()
	if err == nil || !osfile.IsFull(err) {
		return err
	}
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.f == nil {
		return err
	}
	if sp.held.Swap(false) { // otherwise a concurrent call may have just released it
		_ = osfile.Deallocate(sp.f) // if this fails, so does write
	}
	return write()
}

// writeStatus overwrites the status of the transaction at pos.
func (s *Storage) writeStatus(pos int64, status storage.TxnStatus) error {
	return s.spare.retry(func() error {
		_, err := s.f.WriteAt([]byte{byte(status)}, pos+statusOffset)
		return err
	})
}

// Foretell always returns false.
//
// Deprecated: Use [Storage.Reserve].
func (s *Storage) Foretell(storage.Storage, []storage.Plan, int64) bool { return false }

// Packs always returns 0.
//
// Deprecated: Only callers of Foretell needed it.
func (s *Storage) Packs() uint64 { return 0 }
