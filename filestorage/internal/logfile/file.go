package logfile

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
)

// File is an open data file: the current one, or a replaced one that a reader still needs.
type File struct {
	log      *Log
	raw      vfs.File
	disk     *os.File                    // raw, unless a test has wrapped it
	cache    *osfile.CacheReader         // nil if disk is
	direct   *osfile.Direct              // nil if disk is
	Turns    *turns.Disk                 // nil if disk is
	identity atomic.Pointer[os.FileInfo] // for os.SameFile; set by the first AtPath
	syncer   osfile.Syncer
	sharers  atomic.Int32          // see ShareIfUnlinked
	runs     pool.Of[[MaxRun]byte] // for rewriteRun
	appender appender
	sums     *sums
	checker

	greatestSize atomic.Int64    // that the file may have had since it was opened
	chunks       pool.Of[[]byte] // for Pass

	resizing  sync.Mutex // held while the size or the allocated space changes; acquired after changing
	allocated int64      // the end of that space; guarded by resizing

	reads [Shards]shard

	// Guarded by log.mu:
	pins    int
	retired bool
}

// Shards is the number of counters of reads in progress. One would cause contention between processors.
const Shards = 16

type shard struct {
	sync.WaitGroup
	_ [112]byte // prevents false sharing
}

func (l *Log) newFile(raw vfs.File, size int64, sums *sums) *File {
	f := &File{log: l, raw: raw, sums: sums}
	f.repairing, f.changing, f.unrepaired = make(chan struct{}, 1), make(chan struct{}, 1), make(map[int64]attempt)
	f.greatestSize.Store(size)
	if d, ok := raw.(vfs.DiskFile); ok {
		f.disk, f.cache, f.direct = d.File, osfile.NewCacheReader(d.File), osfile.NewDirect(d.File)
		f.raw, f.Turns = retryingFile{d, f.direct}, l.Disks.Of(d.Stat())
		f.direct.Failed, f.direct.Hook = f.readFailed, l.ReadAt
		if l.ReadAt != nil {
			f.cache = nil
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[f] = struct{}{}
	return f
}

// retryingFile continues a read on the disk after EIO, because a bad sector fails its whole folio in the page cache
// (rule Q12).
type retryingFile struct {
	vfs.DiskFile
	direct *osfile.Direct
}

func (f retryingFile) ReadAt(b []byte, off int64) (n int, err error) {
	if f.direct.Hook == nil {
		if n, err = f.DiskFile.ReadAt(b, off); !errors.Is(err, syscall.EIO) {
			return n, err
		}
		f.direct.Failed(off+int64(n), len(b)-n, false)
	}
	more, err := f.direct.ReadAt(b[n:], off+int64(n))
	return n + more, err
}

// bypasses reports whether uncached differs from raw.
func (f *File) bypasses() bool { return f.cache != nil && f.direct.Bypasses() }

// uncached returns the reader of the disk itself.
func (f *File) uncached() io.ReaderAt {
	if f.bypasses() {
		return f.direct
	}
	return f.raw
}

// Stat describes the open file. It returns [errors.ErrUnsupported] if a test has wrapped it.
func (f *File) Stat() (fs.FileInfo, error) {
	if f.disk == nil {
		return nil, errors.ErrUnsupported
	}
	return f.disk.Stat()
}

// BeginRead keeps f open for a short read, until EndRead. It must precede Retire and [Log.Wait].
func (f *File) BeginRead(shard int) { f.reads[shard].Add(1) }

// EndRead ends what BeginRead has begun.
func (f *File) EndRead(shard int) { f.reads[shard].Done() }

// Pin keeps f open for an iterator or a pack, until Unpin or [Log.Close]. It must precede Retire.
func (f *File) Pin() {
	f.log.mu.Lock()
	defer f.log.mu.Unlock()
	f.pins++
}

// Unpin reverses Pin. It leaves the closing of a retired file to a goroutine, because a load of that file may be
// waiting for the caller, as when two backends repair each other.
func (f *File) Unpin() {
	l := f.log
	l.mu.Lock()
	defer l.mu.Unlock()
	f.pins--
	if f.isUnusedLocked() {
		l.closers.Go(func() { _ = f.closeAfterReads() }) // it was only read
	}
}

// Retire closes a file that was replaced, as soon as its readers have finished.
func (f *File) Retire() error {
	if f.disk != nil {
		_ = osfile.Unlock(f.disk) // it may now be opened as a separate storage
	}
	f.log.mu.Lock()
	f.retired = true
	unused := f.isUnusedLocked()
	f.log.mu.Unlock()
	if !unused {
		return nil
	}
	return f.closeAfterReads()
}

func (f *File) isUnusedLocked() bool { return f.pins == 0 && f.retired && f.log.open != nil }

// closeAfterReads closes an unused file, unless [Log.Close] has come first.
func (f *File) closeAfterReads() error {
	f.wait()
	l := f.log
	l.mu.Lock()
	_, isOpen := l.open[f]
	delete(l.open, f)
	l.mu.Unlock()
	if !isOpen {
		return nil
	}
	return f.close()
}

func (f *File) wait() {
	for i := range f.reads {
		f.reads[i].Wait()
	}
}

// close closes the file, but leaves its main descriptor to its last sharer. No other may stay open: the kernel does not
// tell it from that of another program, which would keep a deleted file from being moved (rule O21).
func (f *File) close() error {
	f.syncer.Close()
	if f.direct != nil {
		f.direct.Close()
	}
	return f.release()
}

// release closes the main descriptor, unless it has another user.
func (f *File) release() error {
	if f.sharers.Add(-1) >= 0 {
		return nil
	}
	return f.raw.Close()
}
