package logfile

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// allocationStep is the granularity of allocations, which keeps the file from fragmenting.
const allocationStep = 1 << 20

// Allocate allocates at least the bytes between from and to, without changing the file's size. It always
// asks the file system, which proves that the file is writable. It may return [errors.ErrUnsupported].
func (f *File) Allocate(from, to int64) error {
	sp := &f.log.spare
	if sp.preallocates = f.disk != nil && (sp.preallocates || osfile.Preallocates(f.disk)); !sp.preallocates {
		return errors.ErrUnsupported
	}
	f.resizing.Lock()
	defer f.resizing.Unlock()
	err := osfile.Allocate(f.disk, from, to+allocationStep-to%allocationStep)
	if osfile.IsFull(err) {
		err = osfile.Allocate(f.disk, from, to)
	}
	if err == nil {
		f.allocated = max(f.allocated, to)
	}
	if err == nil && f.copiesOnWrite() { // a copy of the file may share its partly filled last block
		err = osfile.Unshare(f.disk, from-1)
	}
	return err
}

// On a copy-on-write file system, a finish may need space that no vote can allocate: on btrfs for
// the status byte, and on XFS for the blocks that a copy of the file has shared since the vote. Votes
// therefore hold spare space in an unnamed file, which is released when such a write fails. This is
// not a guarantee, because another process may take the space first.

// spareBytes covers several copy-on-write extents of XFS, and the statuses of a round.
const spareBytes = 2 << 20

// spareSpace is that space.
type spareSpace struct {
	// Properties of the file system, which only the appending goroutine uses.
	needed, known, preallocates bool

	mu   sync.Mutex // held during a retry, so that no vote takes the space back
	f    *os.File   // nil until a vote has created it
	held atomic.Bool
}

// copiesOnWrite reports whether the file needs spare space.
func (f *File) copiesOnWrite() bool {
	sp := &f.log.spare
	if !sp.known {
		sp.needed, sp.known = f.disk != nil && osfile.CopiesOnWrite(f.disk), true
	}
	return sp.needed
}

// HoldSpare allocates the spare space unless it is held. It fails only if the disk is full.
func (f *File) HoldSpare() error {
	sp := &f.log.spare
	if sp.held.Load() || !f.copiesOnWrite() {
		return nil
	}
	sp.mu.Lock()
	defer sp.mu.Unlock()
	var err error
	if sp.f == nil {
		if sp.f, err = osfile.CreateUnnamed(filepath.Dir(f.log.realPath)); err != nil {
			return nil // commits need no inode, and no access to the directory
		}
	}
	if err = osfile.Allocate(sp.f, 0, spareBytes); err == nil {
		sp.held.Store(true)
		return nil
	}
	f.FreeSpare() // a partial allocation
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return err
	}
	return nil
}

// FreeSpare frees the blocks of the spare space, whether or not it counts as held.
func (f *File) FreeSpare() { _ = f.log.spare.f.Truncate(0) }

// WithSpare calls write, and if the disk is full, releases the spare space and calls it again.
func (f *File) WithSpare(write func() error) error {
	err := write()
	if err == nil || !osfile.IsFull(err) {
		return err
	}
	sp := &f.log.spare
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
