package logfile

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// BlockSize is the number of bytes that one sum covers.
const BlockSize = 4 << 10

// The magics with which a data file begins.
const (
	Magic        = "FS30" // written by Python 3
	MagicPython2 = "FS21" // written by Python 2; only the pickles differ
)

// blockSum is the CRC-32C of the first n bytes of a block. If n is 0, the block has no sum.
type blockSum struct {
	n   int64
	crc uint32
}

// extend returns the sum with the bytes b, which follow in the block that begins at off. Both magics
// count as the same, because a conversion to Python 3 replaces one with the other.
func (s blockSum) extend(off int64, b []byte) blockSum {
	if off+s.n == 0 && bytes.HasPrefix(b, []byte(MagicPython2)) {
		return blockSum{int64(len(b)), addSum(addSum(0, []byte(Magic)), b[len(Magic):])}
	}
	return blockSum{s.n + int64(len(b)), addSum(s.crc, b)}
}

// matches reports whether b begins with the bytes of which s is the sum.
func (s blockSum) matches(off int64, b []byte) bool {
	return int64(len(b)) >= s.n && blockSum{}.extend(off, b[:s.n]) == s
}

func blockStart(off int64) int64 { return off &^ (BlockSize - 1) }

// mark is a position, with the sum of its block up to there if that is known.
type mark struct {
	end int64
	sum blockSum
}

func (m mark) known() bool { return m.sum.n == m.end%BlockSize }

// chunkBlocks is the number of sums that are allocated together, so that the table grows without copies.
const chunkBlocks = 1024

// sums holds the block sums of one file. They are computed from the bytes that are written, with their
// final status, and apply from the commit on (rule Q1).
type sums struct {
	mu sync.RWMutex // guards all fields; never held across I/O
	// whole has the sums of complete blocks, also beyond committed. 0 stands for none.
	whole []*[chunkBlocks]uint32
	count int64 // of those
	// partial has, by offset, the blocks whose sums end where another program has appended.
	partial map[int64]blockSum

	committed mark
	last      storage.TID // the transaction that ends there
	voted     []mark      // the ends of later transactions
	written   mark

	uncompared bool   // see sumkeeper.Coverage
	revision   uint64 // counts the changes other than commits

	unconfirmed bool  // see File.Unconfirmed
	stamp       stamp // zero until the file is closed
}

func (s *sums) wholeLocked(off int64) uint32 {
	if i := off / BlockSize; i/chunkBlocks < int64(len(s.whole)) && s.whole[i/chunkBlocks] != nil {
		return s.whole[i/chunkBlocks][i%chunkBlocks]
	}
	return 0
}

func (s *sums) setWholeLocked(off int64, crc uint32) {
	switch old := s.wholeLocked(off); {
	case old == crc:
		return
	case old == 0:
		s.count++
	case crc == 0:
		s.count--
	}
	i := off / BlockSize
	for int64(len(s.whole)) <= i/chunkBlocks {
		s.whole = append(s.whole, nil)
	}
	if s.whole[i/chunkBlocks] == nil {
		s.whole[i/chunkBlocks] = new([chunkBlocks]uint32)
	}
	s.whole[i/chunkBlocks][i%chunkBlocks] = crc
}

// of returns the sum of the committed bytes in the block at off.
func (s *sums) of(off int64) blockSum {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.ofLocked(off)
}

func (s *sums) ofLocked(off int64) blockSum {
	switch last := blockStart(s.committed.end); {
	case off < last && s.wholeLocked(off) != 0:
		return blockSum{BlockSize, s.wholeLocked(off)}
	case off == last && s.committed.known():
		return s.committed.sum
	}
	return s.partial[off]
}

// set replaces the sum of the block at off, which covers only committed bytes.
func (s *sums) set(off int64, sum blockSum) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.revision++
	delete(s.partial, off)
	if sum.n == BlockSize {
		s.setWholeLocked(off, sum.crc)
		return
	}
	s.setWholeLocked(off, 0)
	if end := off + sum.n; end == s.committed.end && end == s.written.end {
		s.committed.sum, s.written.sum = sum, sum
		return
	}
	forget := func(m *mark) { // it was computed from the old sum
		if blockStart(m.end) == off {
			m.sum = blockSum{}
		}
	}
	forget(&s.committed)
	forget(&s.written)
	for i := range s.voted {
		forget(&s.voted[i])
	}
	s.setPartialLocked(off, sum)
}

func (s *sums) setPartialLocked(off int64, sum blockSum) {
	if s.partial == nil {
		s.partial = make(map[int64]blockSum)
	}
	if sum.n > 0 {
		s.partial[off] = sum
	}
}

// add continues the sums with b. With ends, a transaction ends after it.
func (s *sums) add(b []byte, ends bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := &s.written; len(b) > 0; {
		off := blockStart(w.end)
		part := b[:min(int64(len(b)), off+BlockSize-w.end)]
		if w.known() {
			w.sum = w.sum.extend(off, part)
		}
		if b, w.end = b[len(part):], w.end+int64(len(part)); w.end == off+BlockSize {
			s.setWholeLocked(off, w.sum.crc)
			w.sum = blockSum{}
		}
	}
	if ends {
		s.voted = append(s.voted, s.written)
	}
}

// rewind forgets the bytes from end on. Within committed data, the block of end loses its sum.
func (s *sums) rewind(end int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if end == s.written.end {
		return
	}
	for off := blockStart(end); off < s.written.end; off += BlockSize {
		s.setWholeLocked(off, 0)
	}
	if end < s.committed.end {
		s.committed, s.last = mark{end: end}, 0
		maps.DeleteFunc(s.partial, func(off int64, sum blockSum) bool { return off+sum.n > end })
		s.revision++
	}
	s.voted = slices.DeleteFunc(s.voted, func(m mark) bool { return m.end > end })
	s.written = s.committed
	if len(s.voted) > 0 {
		s.written = s.voted[len(s.voted)-1]
	}
	if s.written.end != end {
		s.written = mark{end: end}
	}
}

// commit implements File.Commit.
func (s *sums) commit(end int64, last storage.TID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for ; n < len(s.voted) && s.voted[n].end <= end; n++ {
		s.committed = s.voted[n]
	}
	s.voted = slices.Delete(s.voted, 0, n)
	if s.committed.end < end { // the bytes were not written through add
		s.setPartialLocked(blockStart(s.committed.end), s.committed.sum)
		s.committed, s.written = mark{end: end}, mark{end: end}
		s.revision++
	}
	s.last = last
}

// overwrite writes b over committed bytes of f. A block that fails its sum beforehand keeps it, so that
// other damage in it is not certified.
func (s *sums) overwrite(f vfs.File, b []byte, at int64) error {
	changed := make(map[int64]blockSum)
	block := make([]byte, BlockSize)
	for off := blockStart(at); off < at+int64(len(b)); off += BlockSize {
		old := s.of(off)
		if old.n == 0 {
			continue
		}
		if err := osfile.ReadFull(f, block[:old.n], off); err != nil {
			return err
		}
		if old.matches(off, block) {
			copy(block[max(0, at-off):], b[max(0, off-at):])
			changed[off] = blockSum{}.extend(off, block[:old.n])
		}
	}
	if _, err := f.WriteAt(b, at); err != nil {
		return err
	}
	for off, sum := range changed {
		s.set(off, sum)
	}
	return nil
}

// Commit records that the transactions up to end have their statuses, and will survive a crash. Their
// sums apply from then on. last is the transaction that ends there.
func (f *File) Commit(end int64, last storage.TID) { f.sums.commit(end, last) }

// Committed returns the arguments of the last Commit, or what [File.LoadSums] has read.
func (f *File) Committed() (end int64, last storage.TID) {
	f.sums.mu.RLock()
	defer f.sums.mu.RUnlock()
	return f.sums.committed.end, f.sums.last
}

// Coverage reports how much of the file has sums.
func (f *File) Coverage() sumkeeper.Coverage {
	s := f.sums
	s.mu.RLock()
	defer s.mu.RUnlock()
	covered := s.count*BlockSize + s.committed.sum.n
	for off := blockStart(s.committed.end); off < s.written.end; off += BlockSize {
		if s.wholeLocked(off) != 0 {
			covered -= BlockSize
		}
	}
	for _, sum := range s.partial {
		covered += sum.n
	}
	return sumkeeper.Coverage{Bytes: s.committed.end, Covered: covered, UncomparedImport: s.uncompared}
}

// SetUncompared sets that field of the coverage.
func (f *File) SetUncompared(uncompared bool) {
	s := f.sums
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.uncompared != uncompared {
		s.uncompared, s.revision = uncompared, s.revision+1
	}
}

// FirstUncovered returns the offset of the first byte between from and to that has no sum, or to.
func (f *File) FirstUncovered(from, to int64) int64 {
	for off := blockStart(from); off < to; off += BlockSize {
		if sum := f.sums.of(off); sum.n < BlockSize {
			return min(max(from, off+sum.n), to)
		}
	}
	return to
}

// Adopt gives sums to the committed bytes between from and to, which the caller has verified. A sum covers
// a block from its start, so bytes that follow uncovered ones in their block get none. Existing sums are
// only extended.
func (f *File) Adopt(ctx context.Context, from, to int64) error {
	return f.adopt(ctx, (*File).scan, from, to)
}

func (f *File) adopt(ctx context.Context, read access, from, to int64) error {
	buf := make([]byte, min(to-blockStart(from), 64*BlockSize))
	for from = f.FirstUncovered(from, to); from < to; from = f.FirstUncovered(from, to) {
		start := blockStart(from)
		b := buf[:min(int64(len(buf)), to-start)]
		err := f.whileUnchanged(ctx, func() error {
			if end, _ := f.Committed(); end < to {
				return io.ErrUnexpectedEOF // it was truncated
			}
			n, err := read(f, ctx, b, start)
			if n < len(b) {
				b, err = b[:blockStart(int64(n))], osfile.ShortRead(err)
			} else {
				err = nil
			}
			for off := start; off < start+int64(len(b)); off += BlockSize {
				block := b[off-start : min(off-start+BlockSize, int64(len(b)))]
				if old := f.sums.of(off); off+old.n >= from && old.n < int64(len(block)) {
					f.sums.set(off, old.extend(off, block[old.n:]))
				}
			}
			return err
		})
		switch from = max(from, start+int64(len(b))); {
		case err == nil:
		case !errors.Is(err, syscall.EIO) || !heal.IsDirect(ctx):
			return err
		case len(buf) > BlockSize: // not every file system returns what precedes the bad block
			buf = buf[:BlockSize]
		default: // the verification has reported it (rule Q13)
			from = start + BlockSize
		}
	}
	return nil
}

// AdoptMagic gives a sum to a file that has nothing but its magic.
func (f *File) AdoptMagic() { f.sums.set(0, blockSum{}.extend(0, []byte(Magic))) }
