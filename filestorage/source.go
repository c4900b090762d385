package filestorage

import (
	"os"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// source is a data file that readers use: the current Data.fs, or a replaced one that a reader
// still needs.
type source struct {
	file
	cache    *osfile.CacheReader         // nil unless file is a diskFile
	identity atomic.Pointer[os.FileInfo] // for os.SameFile; set by the first pathMatches
	syncer   osfile.Syncer
	sharers  atomic.Int32 // users besides the storage; see deletedFile
	seeks    seekIndex
	order    atomic.Pointer[tidOrder]   // nil if all tids increase
	check    atomic.Pointer[orderCheck] // nil unless order is only an assumption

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

// syncAsync is like Sync, but leaves the thread to other goroutines while it waits.
func (src *source) syncAsync() error {
	if f, ok := src.file.(diskFile); ok {
		return src.syncer.Sync(f.File)
	}
	return src.Sync()
}

// close closes the file, which must no longer be in use. A shared file is closed by its last user.
func (src *source) close() error {
	if src.sharers.Add(-1) >= 0 {
		return nil
	}
	src.syncer.Close()
	return src.file.Close()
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

// txLink is embedded under this name to keep the field unexported.
type txLink = txlink.Link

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
	s.stamper.Renew()
	s.f, old.retired = next, true
	s.writer = newOffsetWriter(next)
	take()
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

func newSource(f file) *source {
	src := &source{file: f}
	if f, ok := f.(diskFile); ok {
		src.cache = osfile.NewCacheReader(f.File)
	}
	return src
}
