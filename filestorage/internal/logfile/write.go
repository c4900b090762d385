package logfile

import (
	"bufio"
	"context"
	"errors"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// StatusOffset is the offset of the status byte in a transaction.
const StatusOffset = 16

// Txn is the place of a transaction, and the status that it gets when it is finished.
type Txn struct {
	Pos, End int64
	Status   storage.TxnStatus
}

// Append returns the writer for adjacent voted transactions, which the caller flushes. It is valid until
// the next call. Each write to the disk is progress of the call that ctx belongs to.
func (f *File) Append(ctx context.Context, txns ...Txn) *bufio.Writer {
	a := &f.appender
	if a.buffer == nil {
		a.f, a.buffer = f, bufio.NewWriterSize(a, 64<<10)
	}
	a.ctx, a.off, a.progress = ctx, txns[0].Pos, deadline.ProgressOf(ctx)
	a.txns, a.current = append(a.txns[:0], txns...), 0
	f.sums.rewind(a.off) // an earlier attempt may have failed
	f.greatestSize.Store(max(f.greatestSize.Load(), txns[len(txns)-1].End))
	a.buffer.Reset(a)
	return a.buffer
}

// appender is the state of an Append.
type appender struct {
	f        *File
	ctx      context.Context
	buffer   *bufio.Writer
	off      int64
	txns     []Txn
	current  int // the index of the one at off
	status   [1]byte
	progress *deadline.Progress
}

// Write is called only by the buffer.
func (a *appender) Write(b []byte) (int, error) {
	n, err := a.f.extend(b, a.off)
	if errors.Is(err, syscall.EIO) && a.f.repairLastBlock(a.ctx, a.off) {
		n, err = a.f.extend(b, a.off)
	}
	a.sum(b[:n])
	a.progress.Report(0)
	return n, err
}

// extend writes after the committed bytes.
func (f *File) extend(b []byte, off int64) (int, error) {
	f.resizing.Lock()
	defer f.resizing.Unlock()
	return f.raw.WriteAt(b, off)
}

// repairLastBlock reports whether it has repaired a block near off, where the committed bytes end. An append
// fails if their last block has a bad sector; see rewriteBlock.
func (f *File) repairLastBlock(ctx context.Context, off int64) bool {
	if end, _ := f.Committed(); off != end || !f.Checks() {
		return false
	}
	before := f.written.Load()
	return f.CheckAround(ctx, off) == nil && f.written.Load() != before
}

// maxSystemBlock is the largest block that a file system is taken to have. One with blocks above BlockSize, such as ZFS,
// reads all of a block to change a part of it, so a bad sector also fails the writes near it.
const maxSystemBlock = 1 << 20

// around returns the start and a buffer for the committed bytes that may share a block of the file system with off.
func (f *File) around(off int64) (start int64, b []byte) {
	end, _ := f.Committed()
	start = off &^ (maxSystemBlock - 1)
	return start, make([]byte, max(0, min(maxSystemBlock, end-start)))
}

// CheckAround makes a checked read of the bytes that can fail a write at off, so that their faults are repaired or reported.
func (f *File) CheckAround(ctx context.Context, off int64) error {
	start, b := f.around(off)
	_, err := f.ReadDirectly(ctx, b, start)
	return err
}

// IsBlocked reports whether a write at off has failed with err because of a bad sector near it.
func (f *File) IsBlocked(off int64, err error) bool {
	if !errors.Is(err, syscall.EIO) {
		return false
	}
	start, b := f.around(off)
	_, err = f.raw.ReadAt(b, start)
	return errors.Is(err, syscall.EIO)
}

// sum adds b to the sums as it will be once the statuses are written, and advances a.off.
func (a *appender) sum(b []byte) {
	for len(b) > 0 {
		t := a.txns[a.current]
		part := b[:min(int64(len(b)), t.End-a.off)]
		switch status := t.Pos + StatusOffset; {
		case a.off < status:
			part = part[:min(int64(len(part)), status-a.off)]
		case a.off == status:
			part = append(a.status[:0], byte(t.Status))
		}
		b, a.off = b[len(part):], a.off+int64(len(part))
		a.f.sums.add(part, a.off == t.End)
		if a.off == t.End {
			a.current++
		}
	}
}

// Finish writes the statuses of adjacent transactions. With together, it rewrites the bytes between
// them too, which takes one disk request instead of one each. They must then span less than [MaxRun].
func (f *File) Finish(txns []Txn, together bool) error {
	if together {
		if err := f.rewriteRun(txns); !osfile.IsFull(err) { // with copy-on-write, single statuses need less space
			return err
		}
	}
	for _, t := range txns {
		err := f.WithSpare(func() error {
			_, err := f.raw.WriteAt([]byte{byte(t.Status)}, t.Pos+StatusOffset)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// MaxRun bounds the distance between the statuses that Finish writes together.
const MaxRun = 1 << 20

// rewriteRun rewrites the bytes from the first status of run through the last.
func (f *File) rewriteRun(run []Txn) error {
	whole, ok := f.runs.Get()
	if !ok {
		whole = new([MaxRun]byte)
	}
	defer f.runs.Put(whole)
	first := run[0].Pos
	buf := whole[:run[len(run)-1].Pos-first+1]
	if err := osfile.ReadFull(f.raw, buf, first+StatusOffset); err != nil {
		return err
	}
	for _, t := range run {
		buf[t.Pos-first] = byte(t.Status)
	}
	_, err := f.raw.WriteAt(buf, first+StatusOffset)
	return err
}

// Overwrite changes the magic or finished transactions.
func (f *File) Overwrite(b []byte, off int64) error {
	defer f.beginChange()()
	return f.sums.overwrite(f.raw, b, off)
}

// Rewrite writes the bytes between two offsets again. After a failed fsync, the page cache may hold data
// that would otherwise never reach the disk. It omits a block whose error is excused.
func (f *File) Rewrite(from, to int64, excused func(off int64, err error) bool) error {
	step := int64(1 << 20)
	buf := make([]byte, min(to-from, step))
	for from < to {
		b := buf[:min(to-from, step-from%BlockSize)]
		if err := osfile.ReadFull(f.raw, b, from); err != nil {
			return err
		}
		if _, err := f.raw.WriteAt(b, from); errors.Is(err, syscall.EIO) && step > BlockSize {
			step = BlockSize
			continue
		} else if err != nil && !excused(from, err) {
			return err
		}
		from += int64(len(b))
	}
	return nil
}

// Uncommit drops the sums from size on. Truncate includes it, but a caller that excludes saves of the sums
// (rule X3) need not hold that lock for the truncation itself.
func (f *File) Uncommit(size int64) {
	if end, _ := f.Committed(); size >= end {
		f.sums.rewind(size)
		return
	}
	defer f.beginChange()()
	off := blockStart(size)
	old := f.sums.of(off)
	f.sums.rewind(size)
	if b := make([]byte, old.n); osfile.ReadFull(f.raw, b, off) == nil && old.matches(off, b) {
		f.sums.set(off, blockSum{}.extend(off, b[:min(old.n, size-off)]))
	}
}

// Truncate removes the bytes from size on. That can need space, because it zeroes the rest of a block.
func (f *File) Truncate(size int64) error {
	f.Uncommit(size)
	f.resizing.Lock()
	defer f.resizing.Unlock()
	f.allocated = 0
	return f.WithSpare(func() error { return f.raw.Truncate(size) })
}

// Sync makes the file's data and length durable.
func (f *File) Sync() error { return f.raw.Sync() }

// SyncAsync is like Sync, but leaves the thread to other goroutines while it waits.
func (f *File) SyncAsync() error {
	if f.disk == nil {
		return f.Sync()
	}
	return f.syncer.Sync(f.disk)
}
