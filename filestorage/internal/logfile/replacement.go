package logfile

import (
	"context"
	"hash/crc32"
	"io"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/storage"
)

// ReplacementSuffix is the suffix of a replacement until it is installed. It is the same as in Python.
const ReplacementSuffix = ".pack"

// Replacement writes a new file sequentially. A background goroutine does the writes and fsyncs
// periodically, so that little remains to be synced under the commit lock.
type Replacement struct {
	log  *Log
	f    vfs.File
	sums *sums
	sync bool
	job  func() context.Context
	off  int64  // file offset of buf
	buf  []byte // bytes not submitted yet
	free chan []byte
	todo chan writeOp
	done sync.WaitGroup // waits for the goroutine, which exits when todo is closed
	err  atomic.Pointer[error]
	// While summing is set, sum is the checksum of the bytes from BeginSum up to buf[summed].
	summing           bool
	sum               uint32
	summed            int
	installed, closed bool

	disk  *os.File    // f, unless a test has wrapped it or it is never synced
	turns *turns.Disk // nil if disk is
}

// writeOp is a request to the goroutine.
type writeOp struct {
	off   int64
	b     []byte
	job   context.Context // of the call that has appended b
	reuse bool            // whether to return b to the free list
	sync  bool
	reply chan error // if not nil, receives the result of all requests so far
}

const (
	writeBuffers = 4
	// writeSize is the size and alignment of the writes, which lets the kernel cache each in one piece.
	writeSize = turns.Piece
	// heldBack is the number of recent bytes that stay in the buffer. Patching them in the file would cost a read and a write.
	heldBack   = 16 << 10
	bufferSize = writeSize + heldBack
)

// NewReplacement creates an empty replacement, which the caller must close. Without sync, it is never fsynced
// in the background. uncompared is that field of its coverage. job returns the context of the writer's current call.
func (l *Log) NewReplacement(job func() context.Context, sync, uncompared bool) (*Replacement, error) {
	f, err := l.FS.Create(l.realPath + ReplacementSuffix)
	if err != nil {
		return nil, err
	}
	o := &Replacement{log: l, sums: &sums{uncompared: uncompared}, f: f, sync: sync, job: job}
	o.free, o.todo = make(chan []byte, writeBuffers), make(chan writeOp, writeBuffers)
	if disk, ok := f.(vfs.DiskFile); ok && sync {
		o.disk, o.turns = disk.File, l.Disks.Of(disk.Stat())
	}
	for range writeBuffers - 1 {
		o.free <- make([]byte, 0, bufferSize)
	}
	o.buf = make([]byte, 0, bufferSize)
	o.done.Go(o.run) // Close waits
	return o, nil
}

// run executes the requests. After an error, it only recycles buffers and replies.
//
// One half of vfs.SyncEvery is written while the other is synced, so that the disk and the processor do
// not wait for each other. Starting the writeback before the fsync would make each commit's fsync flush that data.
func (o *Replacement) run() {
	var syncer osfile.Syncer
	defer syncer.Close()
	var syncing sync.WaitGroup
	defer syncing.Wait()
	unsynced := 0
	for op := range o.todo {
		if o.Err() == nil && len(op.b) > 0 {
			o.fail(o.write(op))
			unsynced += len(op.b)
		}
		if op.reuse {
			o.free <- op.b[:0]
			runtime.Gosched() // with few processors, a load would otherwise wait for a preemption
		}
		if op.sync || o.sync && unsynced >= vfs.SyncEvery/2 {
			syncing.Wait()
			if o.Err() == nil {
				sync := o.f.Sync
				if f, ok := o.f.(vfs.DiskFile); ok && !op.sync { // the pack occupies one processor, and loads need another
					sync = func() error { return syncer.Sync(f.File) }
				}
				syncing.Go(func() { o.fail(sync()) })
			}
			unsynced = 0
		}
		if op.sync {
			syncing.Wait()
		}
		if op.reply != nil {
			op.reply <- o.Err()
		}
	}
}

// write appends a buffer or applies a patch.
func (o *Replacement) write(op writeOp) error {
	if !op.reuse {
		return o.sums.overwrite(o.f, op.b, op.off)
	}
	o.sums.add(op.b, true)
	o.sums.commit(op.off+int64(len(op.b)), 0)
	if _, err := o.f.WriteAt(op.b, op.off); err != nil {
		return err
	}
	return o.turns.WriteOut(op.job, o.disk, op.off, int64(len(op.b)))
}

// WriteSums is [File.WriteSums] for a flushed replacement that ends with the transaction last.
func (o *Replacement) WriteSums(w io.Writer, last storage.TID) error {
	o.sums.commit(o.Pos(), last)
	return o.sums.writeTo(w)
}

// fail records err if it is the first error.
func (o *Replacement) fail(err error) {
	if err != nil {
		o.err.CompareAndSwap(nil, new(err))
	}
}

// Err returns the first write or fsync error. Callers poll it, because Append and Patch return no
// errors.
func (o *Replacement) Err() error {
	if err := o.err.Load(); err != nil {
		return *err
	}
	return nil
}

// Pos returns the offset of the next byte.
func (o *Replacement) Pos() int64 { return o.off + int64(len(o.buf)) }

// Append appends b and does not retain it.
func (o *Replacement) Append(b []byte) {
	for len(b) > cap(o.buf)-len(o.buf) {
		n := cap(o.buf) - len(o.buf)
		o.buf = append(o.buf, b[:n]...)
		b = b[n:]
		o.submit(writeSize - int(o.off%writeSize))
	}
	o.buf = append(o.buf, b...)
}

// BeginSum starts a checksum of the bytes that follow. It is computed in long runs, which is much
// faster than for each write.
func (o *Replacement) BeginSum() { o.summing, o.sum, o.summed = true, 0, len(o.buf) }

// EndSum returns the checksum of the bytes since BeginSum.
func (o *Replacement) EndSum() uint32 {
	o.summing = false
	return addSum(o.sum, o.buf[o.summed:])
}

// submit passes the first n bytes of the buffer to the goroutine.
func (o *Replacement) submit(n int) {
	next := append(<-o.free, o.buf[n:]...)
	if o.summing {
		o.sum, o.summed = addSum(o.sum, o.buf[o.summed:]), len(next)
	}
	o.todo <- writeOp{off: o.off, b: o.buf[:n], job: o.job(), reuse: true}
	o.off, o.buf = o.off+int64(n), next
}

// Patch overwrites appended bytes at pos.
func (o *Replacement) Patch(pos int64, b []byte) {
	if n := min(o.off-pos, int64(len(b))); n > 0 {
		o.todo <- writeOp{off: pos, b: slices.Clone(b[:n])}
		pos, b = o.off, b[n:]
	}
	copy(o.buf[pos-o.off:], b)
}

// Flush waits until everything is written and, if sync is set, durable.
func (o *Replacement) Flush(sync bool) error {
	o.submit(len(o.buf))
	answer := make(chan error, 1)
	o.todo <- writeOp{sync: sync, reply: answer}
	return <-answer
}

// ReadAt reads what was flushed. It implements [io.ReaderAt].
func (o *Replacement) ReadAt(b []byte, off int64) (int, error) { return o.f.ReadAt(b, off) }

// Install renames the flushed replacement to the log's path, and returns it as the current file. The
// caller must sync the directory before it acknowledges a commit to that file.
func (o *Replacement) Install() (*File, error) {
	l := o.log
	if f, ok := o.f.(vfs.DiskFile); ok {
		if err := lockData(f.File); err != nil {
			return nil, err
		}
	}
	l.switching <- struct{}{}
	defer func() { <-l.switching }()
	if err := l.FS.Rename(l.realPath+ReplacementSuffix, l.realPath); err != nil {
		return nil, err
	}
	o.installed = true
	f := l.newFile(o.f, o.Pos(), o.sums)
	l.SetCurrent(f)
	return f, nil
}

// Installed reports whether Install has succeeded. o may be nil.
func (o *Replacement) Installed() bool { return o != nil && o.installed }

// Closed reports whether Close was called.
func (o *Replacement) Closed() bool { return o.closed }

// Close stops the goroutine, and removes the file unless it was installed. It may be called again.
func (o *Replacement) Close() {
	if o.closed {
		return
	}
	o.closed = true
	close(o.todo)
	o.done.Wait()
	if !o.installed { // errors are harmless, because the next open removes the file
		_ = o.f.Close()
		_ = o.log.FS.Remove(o.log.realPath + ReplacementSuffix)
	}
}

// addSum continues a CRC-32C.
func addSum(sum uint32, b []byte) uint32 {
	return crc32.Update(sum, crc32.MakeTable(crc32.Castagnoli), b) // the table is built only once
}
