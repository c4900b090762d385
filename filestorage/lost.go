package filestorage

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
)

// lostBlocks holds the blocks of which no copy is intact. The transactions without a checksum in such a block
// count as damaged (rule V16), unless another one's checksum explains the damage.
type lostBlocks struct {
	any    atomic.Bool   // whether a block was ever added
	misled atomic.Bool   // see errMisindexed
	checks atomic.Uint32 // see recheckIndexed

	mu     sync.Mutex
	blocks map[int64]*lostBlock // by offset
}

type lostBlock struct {
	suspects []datafs.TxnHeader // that have not been certified
	indexed  bool               // whether Open has built the index from it
}

// maxLostBlocks bounds lostBlocks.
const maxLostBlocks = 1 << 14

// errMisindexed follows a repair that shows the index to be wrong. Loads and commits then fail. That index is never saved, so
// reopening corrects it.
var errMisindexed = errors.New("the index was built from a block that was damaged, and has since been repaired")

func (l *lostBlocks) add(off int64, suspects []datafs.TxnHeader) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.any.Swap(true) {
		l.blocks = make(map[int64]*lostBlock)
	}
	if l.blocks[off] == nil && len(l.blocks) < maxLostBlocks {
		l.blocks[off] = &lostBlock{suspects: suspects}
	}
}

// isFull reports whether further damage would get no mark.
func (l *lostBlocks) isFull() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.blocks) >= maxLostBlocks
}

// each calls visit for every block, and removes those for which it returns true.
func (l *lostBlocks) each(visit func(off int64, b *lostBlock) (remove bool)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.blocks, visit)
}

// remove forgets a block that was repaired.
func (l *lostBlocks) remove(off int64) (wasIndexed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.blocks[off]
	delete(l.blocks, off)
	return b != nil && b.indexed
}

func (l *lostBlocks) truncate(pos int64) {
	l.each(func(off int64, b *lostBlock) bool {
		b.suspects = slices.DeleteFunc(b.suspects, func(h datafs.TxnHeader) bool { return h.Pos >= pos })
		return off >= pos || pos == datafs.MagicLen
	})
}

// certify records that h is intact, and returns its blocks in which no suspect is left.
func (l *lostBlocks) certify(h datafs.TxnHeader) (cleared []int64) {
	l.each(func(off int64, b *lostBlock) bool {
		b.suspects = slices.DeleteFunc(b.suspects, func(other datafs.TxnHeader) bool { return other.Pos == h.Pos })
		if overlaps := off < h.Next() && h.Pos < off+logfile.BlockSize; !overlaps || len(b.suspects) > 0 {
			return false
		}
		cleared = append(cleared, off)
		return true
	})
	return cleared
}

func (l *lostBlocks) hasBlock(off int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.blocks[off] != nil
}

// offsets returns the blocks in order.
func (l *lostBlocks) offsets() []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Sorted(maps.Keys(l.blocks))
}

// has reports whether h is a suspect.
func (l *lostBlocks) has(h datafs.TxnHeader) bool {
	if !l.any.Load() {
		return false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for off := h.Pos - h.Pos%logfile.BlockSize; off < h.Next(); off += logfile.BlockSize {
		isSame := func(other datafs.TxnHeader) bool { return other.Pos == h.Pos }
		if b := l.blocks[off]; b != nil && slices.ContainsFunc(b.suspects, isSame) {
			return true
		}
	}
	return false
}

// first returns the earliest suspect.
func (l *lostBlocks) first() (h datafs.TxnHeader, found bool) {
	l.each(func(_ int64, b *lostBlock) bool {
		if len(b.suspects) > 0 && (!found || b.suspects[0].Pos < h.Pos) {
			h, found = b.suspects[0], true
		}
		return false
	})
	return h, found
}

func (l *lostBlocks) markIndexed() {
	l.each(func(_ int64, b *lostBlock) bool { b.indexed = true; return false })
}

// anyIndexed returns a random block from which the index was built.
func (l *lostBlocks) anyIndexed() (offset int64, found bool) {
	l.each(func(off int64, b *lostBlock) bool {
		if b.indexed {
			offset, found = off, true
		}
		return false
	})
	return offset, found
}

func (l *lostBlocks) mayMisleadIndex() bool {
	_, found := l.anyIndexed()
	return found || l.misled.Load()
}

// recheckIndexed tries to repair a block from which the index was built. No load would do so if a wrong oid
// hides its record. It reports whether any repair has shown the index to be wrong.
func (s *Storage) recheckIndexed(ctx context.Context) (isWrong bool) {
	s.mu.RLock()
	src := s.pinLocked()
	s.mu.RUnlock()
	defer src.Unpin()
	// Most copies become reachable soon after a start. Later attempts would keep reading the backups.
	const often = 64
	n := src.lost.checks.Add(1)
	if off, found := src.lost.anyIndexed(); found && (n < often || n%often == 0) {
		_, _ = src.Load(ctx, make([]byte, 1), off) // the peers receive the outcome
	}
	return src.lost.misled.Load()
}
