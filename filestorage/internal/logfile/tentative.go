package logfile

import (
	"context"
	"crypto/sha256"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// Tentative holds the sums of blocks as they were read from the disk. They check nothing until another copy has agreed
// with that read (rule Q5), and are then adopted without a further one. It is safe for concurrent use.
type Tentative struct {
	f       *File
	changed uint64 // File.changed before the first read
	sums    sums   // only whole is used
	void    atomic.Bool
}

// NewTentative returns tentative sums for no block.
func (f *File) NewTentative() *Tentative { return &Tentative{f: f, changed: f.changed.Load()} }

// Void keeps the sums from being adopted.
func (t *Tentative) Void() { t.void.Store(true) }

// IsValid reports whether all reads have agreed with each other and with the file's sums, and no committed byte has changed.
func (t *Tentative) IsValid() bool { return !t.void.Load() && t.f.changes.Load() == t.changed }

// add records the complete blocks of b, which was read at the start of one.
func (t *Tentative) add(b []byte, off int64) {
	for ; len(b) >= BlockSize; b, off = b[BlockSize:], off+BlockSize {
		crc := t.sumOf(b[:BlockSize], off).crc
		t.sums.mu.Lock()
		if earlier := t.sums.wholeLocked(off); earlier != 0 && earlier != crc {
			t.Void()
		}
		t.sums.setWholeLocked(off, crc)
		t.sums.mu.Unlock()
	}
}

// sumOf returns the sum of the start of a block, which must not contradict one that the file has.
func (t *Tentative) sumOf(b []byte, off int64) blockSum {
	sum, valid := blockSum{}.extend(off, b), t.f.sums.of(off)
	if valid != sum && valid.n <= sum.n && !valid.matches(off, b) {
		t.Void()
	}
	return sum
}

// rereadsInFlight exceeds maxInFlight, because Read has no read-ahead that would hide the latency of the disk.
const rereadsInFlight = 4

// Read records the complete blocks from the one at from up to the offset to. It bypasses the page cache, and does not
// read ahead, so the disk is idle between two calls.
func (t *Tentative) Read(ctx context.Context, from, to int64) error {
	from, to = blockStart(from), blockStart(to)
	var readers sync.WaitGroup
	var errs [rereadsInFlight]error
	var taken atomic.Int64
	for i := range errs {
		readers.Go(func() {
			for errs[i] == nil {
				off := from + taken.Add(chunkSize) - chunkSize
				if off >= to {
					return
				}
				errs[i] = t.f.inTurn(ctx, func() error { return t.readChunk(off, min(chunkSize, to-off)) })
				deadline.Report(ctx)
			}
		})
	}
	readers.Wait()
	return errors.Join(errs[:]...)
}

func (t *Tentative) readChunk(off, size int64) error {
	buf := t.f.chunkBuffer()
	defer t.f.chunks.Put(buf)
	err := osfile.ReadFull(t.f.uncached(), (*buf)[:size], off)
	if err == nil {
		t.add((*buf)[:size], off)
	}
	return err
}

// AdoptIfEqual gives sums to the bytes before end, if those of a copy have that [File.Digest]. Their complete blocks must
// have been read.
func (t *Tentative) AdoptIfEqual(ctx context.Context, end int64, digest [sha256.Size]byte) (equal bool, _ error) {
	off := blockStart(end)
	b := make([]byte, end-off)
	if n, err := t.f.scanDisk(ctx, b, off); n < len(b) {
		return false, osfile.ShortRead(err)
	}
	last := t.sumOf(b, off)
	if t.sums.digest(off, last) != digest {
		return false, nil
	}
	if err := t.Adopt(ctx, 0, end); err != nil {
		return false, err
	}
	err := t.f.whileUnchanged(ctx, func() error { t.extend(off, last); return nil })
	return err == nil && t.IsValid(), err
}

// Adopt makes the sums of the complete blocks between from and to those of the file, if they are still valid.
func (t *Tentative) Adopt(ctx context.Context, from, to int64) (err error) {
	for off := blockStart(from + BlockSize - 1); off < blockStart(to) && err == nil; deadline.Report(ctx) {
		err = t.f.whileUnchanged(ctx, func() error {
			t.sums.mu.RLock()
			defer t.sums.mu.RUnlock()
			for end := min(off+chunkBlocks*BlockSize, blockStart(to)); off < end; off += BlockSize {
				if crc := t.sums.wholeLocked(off); crc != 0 {
					t.extend(off, blockSum{BlockSize, crc})
				}
			}
			return nil
		})
	}
	return err
}

// extend gives the block at off a sum that covers more than its present one. The caller holds File.changing.
func (t *Tentative) extend(off int64, sum blockSum) {
	if t.IsValid() && t.f.sums.of(off).n < sum.n {
		t.f.sums.set(off, sum)
	}
}
