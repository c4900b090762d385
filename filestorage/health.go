package filestorage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

var (
	_ storage.Checker     = (*Storage)(nil)
	_ storage.BlobsBeside = (*Storage)(nil)
)

// BlobPlace returns the location of the blob directory. It implements
// [storage.BlobsBeside].
func (s *Storage) BlobPlace() (p storage.BlobPlace) { return s.blobs.Place() }

// Check verifies that the path still refers to the open file, that the file still ends as
// expected, and that its disk and the blob directory are still present. It implements
// [storage.Checker]. If the file was renamed, removed or replaced, or its end has changed,
// the storage refuses further writes, because they would be lost.
func (s *Storage) Check(ctx context.Context) error {
	if err := s.enterContext(ctx); err != nil {
		return err
	}
	defer s.calls.Done()
	if s.outdated.Load() {
		return s.ioError("check", errRewritten)
	}
	named, err := s.data.AtPath(ctx)
	if err != nil {
		return s.ioError("check", err)
	}
	if !named {
		return s.failReplaced()
	}
	if ends, err := s.tailIntact(); osfile.IsBadSector(err) && s.peers != nil && s.data.DiskResponds() {
		s.mu.RLock()
		end, _ := s.lastLocked()
		s.mu.RUnlock()
		_ = s.readFromDisk(ctx, func(r io.ReaderAt) error { _, err := tidBefore(r, end); return err }) // to report the sector
	} else if err != nil {
		return s.ioError("check", err)
	} else if !ends {
		return s.failOverwritten()
	}
	hasWrongIndex := s.recheckIndexed(ctx)
	if err := s.probeDisk(ctx); err != nil {
		return s.ioError("check", err)
	}
	if s.blobs != nil {
		if err := s.blobs.Probe(); err != nil {
			return err
		}
	}
	// These come last, because a mirror then closes the storage, and relies on opening it again.
	if hasWrongIndex {
		return s.ioError("check", fmt.Errorf("%w: this server %w", errMisindexed, rescue.ErrBack))
	}
	if s.queue.FailedWith(rescue.ErrLost) {
		return fmt.Errorf("%s is back after it was renamed or overwritten while it was open: this server %w, as at a restart",
			s.path, rescue.ErrBack)
	}
	return nil
}

// pathMatches reports whether s.path still refers to the open file.
func (s *Storage) pathMatches() (bool, error) { return s.data.AtPath(context.Background()) }

// failReplaced makes the storage read-only because its file was replaced, and returns the error.
func (s *Storage) failReplaced() error {
	err := fmt.Errorf("%s was renamed, removed or replaced while it was open: this server still has the old file open and %w",
		s.path, rescue.ErrLost)
	if !s.readOnly {
		s.queue.Fail("the path no longer refers to the open data file", err)
	}
	return err
}

// tailIntact reports whether the last transaction is still where it was written. It is not if the
// open file was emptied or overwritten with a backup, in which case commits would be written after
// a hole.
func (s *Storage) tailIntact() (bool, error) {
	for {
		s.mu.Lock()
		src, truncations := s.pinLocked(), s.truncations.Load()
		end, last := s.lastLocked()
		s.mu.Unlock()
		ends, err := endsWith(src.Raw(), end, last)
		if !ends && src.Checks() {
			if repaired, failure := endsWith(src, end, last); repaired || awaitsResync(failure) { // the end was only damaged
				ends, err = true, nil
			}
		}
		s.mu.RLock()
		moved := s.f != src || s.truncations.Load() != truncations // by a pack or TruncateAfter
		s.mu.RUnlock()
		src.Unpin()
		if ends || !moved {
			return ends, err
		}
	}
}

// lastLocked returns the end of the file and the tid of the transaction that ends there. This
// differs from LastTID if a pack has dropped the last transaction.
func (s *Storage) lastLocked() (end int64, last storage.TID) {
	if s.end == s.packed.end {
		return s.end, s.packed.last
	}
	return s.end, s.last
}

// endsWith reports whether transaction last ends at offset end of f.
func endsWith(f io.ReaderAt, end int64, last storage.TID) (bool, error) {
	if last == 0 {
		return true, nil
	}
	tid, err := tidBefore(f, end)
	if errors.Is(err, io.EOF) {
		return false, nil
	}
	return tid == last, err
}

// tidBefore returns the tid of the transaction that ends at end, or 0 if there is none.
func tidBefore(f io.ReaderAt, end int64) (storage.TID, error) {
	if end <= datafs.MagicLen {
		return 0, nil
	}
	b := make([]byte, 8)
	if _, err := f.ReadAt(b, end-datafs.TrailerLen); err != nil {
		return 0, err
	}
	start := end - datafs.TrailerLen - int64(binary.BigEndian.Uint64(b))
	if start < datafs.MagicLen || start >= end {
		return 0, nil
	}
	_, err := f.ReadAt(b, start)
	return storage.TID(binary.BigEndian.Uint64(b)), err
}

// failOverwritten makes the storage read-only because its file was overwritten, and returns the
// error.
func (s *Storage) failOverwritten() error {
	err := fmt.Errorf("%s was emptied or overwritten while it was open: this server %w", s.path, rescue.ErrLost)
	if !s.readOnly {
		s.queue.Fail("the data file no longer ends with the last transaction", err)
	}
	return err
}

// checkFileIntact fails a vote if the file was removed, replaced or overwritten, because the commit
// would be lost. The caller holds the commit lock, so no pack renames the file.
func (s *Storage) checkFileIntact() error {
	if err := s.checkPath(); err != nil {
		return err
	}
	return s.checkTail()
}

// checkPath is the part of checkFileIntact that needs a system call.
func (s *Storage) checkPath() error {
	began := time.Now()
	named, err := s.pathMatches()
	switch {
	case err != nil:
		return s.ioError("vote", err)
	case !named:
		_ = s.failReplaced()
		return &storage.ReadOnlyError{Storage: s.path, Reason: "the file was renamed, removed or replaced while it was open"}
	}
	s.voter.pathChecked = began
	return nil
}

// checkTail is the part of checkFileIntact that detects an overwritten file.
func (s *Storage) checkTail() error {
	ends, err := s.tailIntact()
	switch {
	case err != nil:
		return s.ioError("vote", err)
	case !ends:
		_ = s.failOverwritten()
		return &storage.ReadOnlyError{Storage: s.path, Reason: "the file was emptied or overwritten while it was open"}
	}
	return nil
}

// probeDisk reads the file's magic past the page cache, and checks that the file system is
// writable. In a mirror, a bad sector there is repaired or reported, and only a disk that reads nothing fails.
func (s *Storage) probeDisk(ctx context.Context) error {
	b, err := s.data.Probe(datafs.MagicLen)
	unreadable := osfile.IsBadSector(err)
	if unreadable && !s.data.DiskResponds() {
		return err
	}
	if s.peers != nil && (unreadable || err == nil && !datafs.IsMagic(b)) {
		failure := s.readFromDisk(ctx, func(r io.ReaderAt) error { return osfile.ReadFull(r, make([]byte, datafs.MagicLen), 0) })
		if failure == nil { // the read has repaired the block, unless it may not write
			b, err = s.data.Probe(datafs.MagicLen)
		}
		if awaitsResync(failure) || osfile.IsBadSector(err) {
			return s.data.ProbeWritable()
		}
	}
	if err != nil {
		return err
	}
	if !datafs.IsMagic(b) {
		return fmt.Errorf("the file is no longer a FileStorage file: it starts with %q", b)
	}
	return nil
}

// readFromDisk calls read with a checked reader that bypasses the page cache. The peers receive its faults.
func (s *Storage) readFromDisk(ctx context.Context, read func(io.ReaderAt) error) error {
	s.mu.RLock()
	src := s.pinLocked()
	s.mu.RUnlock()
	defer src.Unpin()
	pass := src.NewPass()
	defer pass.Release()
	return read(pass.Scanner(heal.Direct(ctx)))
}
