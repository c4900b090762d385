package filestorage

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/osfile"
)

// source is a data file that readers use: the current Data.fs, or a replaced one that a reader
// still needs.
//
// Small reads copy from a memory mapping, which avoids a system call that takes two thirds of the
// time of a load. The mapping extends beyond the end of the file, so that growth rarely requires a
// new one; nothing beyond the end is read. If the platform cannot map files or a page is
// unreadable, the read falls back to a system call, which also returns the real error.
type source struct {
	file
	mapped    atomic.Pointer[[]byte] // newest element of maps
	growing   sync.Mutex             // guards maps and mapFailed
	maps      [][]byte               // kept until close, because readers may use old mappings
	mapFailed bool
	resident  atomic.Pointer[residentPages] // created by the first optional load
	identity  atomic.Pointer[os.FileInfo]   // for os.SameFile; set by the first pathMatches
	syncer    osfile.Syncer
	seeks     seekIndex
	order     atomic.Pointer[tidOrder] // nil if all tids increase

	// calls counts the reads in progress. It is sharded to avoid contention between processors.
	calls [shards]shard
	// Guarded by Storage.mu:
	pins    int  // number of iterators and packs that use the file
	retired bool // whether the file was replaced
}

const shards = 16

type shard struct {
	sync.WaitGroup
	_ [112]byte // prevents false sharing
}

// mapAhead is the minimum distance that a mapping extends beyond the end of the file. It uses
// address space, not memory.
const mapAhead = 1 << 30

// extend makes the mapping cover the file up to end, if possible.
func (src *source) extend(end int64) {
	f, ok := src.file.(diskFile)
	if m := src.mapped.Load(); !ok || m != nil && int64(len(*m)) >= end {
		return
	}
	src.growing.Lock()
	defer src.growing.Unlock()
	if m := src.mapped.Load(); src.mapFailed || m != nil && int64(len(*m)) >= end {
		return
	}
	b, err := osfile.Map(f.File, max(2*end, end+mapAhead))
	if err != nil {
		src.mapFailed = true
		return
	}
	src.maps = append(src.maps, b)
	src.mapped.Store(&b)
}

// peek is like ReadAt for data before the end of the last transaction. If certain is false, zero
// bytes may be artifacts of a truncated mapping.
func (src *source) peek(b []byte, off int64) (n int, certain bool, err error) {
	m := src.mapped.Load()
	if m != nil && off >= 0 && off <= int64(len(*m)-len(b)) && copyMapped(b, (*m)[off:]) {
		return len(b), false, nil
	}
	n, err = src.ReadAt(b, off)
	return n, true, err
}

// peeker reads with peek, for a caller that treats zero bytes as uncertain.
type peeker struct{ src *source }

func (p peeker) ReadAt(b []byte, off int64) (int, error) {
	n, _, err := p.src.peek(b, off)
	return n, err
}

// copyMapped fills dst from a mapping. It returns false if a page is unreadable because of a disk
// error or a truncation. The remainder of a truncated file's last page reads as zeros without an
// error.
func copyMapped(dst, mapped []byte) (ok bool) {
	return osfile.GuardFaults(func() { copy(dst, mapped[:len(dst)]) })
}

// syncAsync is like Sync, but leaves the thread to other goroutines while it waits.
func (src *source) syncAsync() error {
	if f, ok := src.file.(diskFile); ok {
		return src.syncer.Sync(f.File)
	}
	return src.Sync()
}

// close unmaps and closes the file, which must no longer be in use.
func (src *source) close() error {
	src.syncer.Close()
	src.mapped.Store(nil)
	var errs []error
	for _, m := range src.maps {
		errs = append(errs, osfile.Unmap(m))
	}
	src.maps = nil
	return errors.Join(append(errs, src.file.Close())...)
}

// wait waits for the reads in progress. No new read may begin.
func (src *source) wait() {
	for i := range src.calls {
		src.calls[i].Wait()
	}
}

// scratch is the memory of one read.
type scratch struct {
	buf   []byte
	shard int // index in source.calls; the pool keeps it local to a processor
}

// scratch returns memory for one read. The caller returns it to s.scratches.
func (s *Storage) scratch() *scratch {
	if sc, ok := s.scratches.Get().(*scratch); ok {
		return sc
	}
	return &scratch{buf: make([]byte, readSize), shard: int(s.nextShard.Add(1) % shards)}
}

// pinLocked returns the current source, which stays open until unpin or Storage.Close.
func (s *Storage) pinLocked() *source {
	s.f.pins++
	return s.f
}

// unpin releases a pinned source. It closes a replaced source that is no longer in use.
func (s *Storage) unpin(src *source) {
	s.mu.Lock()
	src.pins--
	last := src.pins == 0 && src.retired && !s.closed
	if last {
		delete(s.replaced, src)
	}
	s.mu.Unlock()
	if last {
		src.wait()
		_ = src.close() // only read
	}
}

// replace makes next the storage's file. It calls take under mu to update the dependent fields:
// index, end, last, tail and tailTID. Readers and iterators of the old file finish there, with
// positions from the old index. The caller holds the commit lock through lockDrained or, in a
// read-only storage, s.following.
func (s *Storage) replace(next *source, take func()) {
	s.mu.Lock()
	old := s.f
	if f, ok := old.file.(diskFile); ok {
		_ = osfile.Unlock(f.File) // the old file may now be opened as a separate storage
	}
	s.f, old.retired = next, true
	s.writer = newOffsetWriter(next)
	take()
	s.f.extend(s.end)
	unused := old.pins == 0
	if !unused {
		s.replaced[old] = struct{}{}
	}
	s.mu.Unlock()
	if unused {
		old.wait()
		if err := old.close(); err != nil {
			s.log.Warn("failed to close the replaced data file", "backend", s.path, "err", err)
		}
	}
}

func newSource(f file) *source { return &source{file: f} }
