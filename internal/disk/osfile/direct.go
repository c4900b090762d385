package osfile

import (
	"errors"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"
)

const (
	// DirectBlock is the alignment of direct reads. It is also the least that a bad sector makes unreadable.
	DirectBlock = 4096
	// maxDirectRead bounds one request, for which a write to the same file may have to wait.
	maxDirectRead = 1 << 20
)

// Direct reads a file from its disk. The page cache would hide a bad sector, or fail a whole folio of up to 2 MB for
// it. Where the platform or the file system cannot bypass the cache, Direct reads through it. It is safe for concurrent use.
type Direct struct {
	// Failed, if it is set before the first read, receives each request that meets a bad sector, even if a retry succeeds.
	// Only a request for a single block shows where that sector is.
	Failed func(off int64, length int, singleBlock bool)
	// Hook, which only tests set, replaces the system call.
	Hook func(*os.File, []byte, int64) (int, error)

	cached  *os.File
	direct  *os.File // nil if the file cannot be opened so
	refused atomic.Bool
	buffers sync.Pool // of *[]byte
}

// NewDirect returns a reader of f, which must stay open until the reader is closed. It may wait for the disk.
func NewDirect(f *os.File) *Direct { return &Direct{cached: f, direct: reopen(f, true)} }

// Bypasses reports whether the reader avoids the page cache.
func (d *Direct) Bypasses() bool { return d.direct != nil && !d.refused.Load() }

// Sync makes the file's data durable through a descriptor of its own. Linux reports a failed write once to each
// descriptor, and the file's writer must not miss it.
func (d *Direct) Sync() error {
	f := d.direct
	if f == nil {
		if f = reopen(d.cached, false); f == nil {
			return Datasync(d.cached)
		}
		defer f.Close()
	}
	return Datasync(f)
}

// Close releases the reader, but does not close its file.
func (d *Direct) Close() {
	if d.direct != nil {
		_ = d.direct.Close() // it was only read
	}
}

// ReadAt implements [io.ReaderAt]. After a bad sector, it returns the bytes that precede its block.
func (d *Direct) ReadAt(b []byte, off int64) (n int, err error) {
	limit := maxDirectRead
	for n < len(b) && err == nil {
		at := off + int64(n)
		part := b[n:min(len(b), n+limit-int(at%DirectBlock))]
		more, failure := d.read(part, at)
		if n, err = n+more, failure; !IsBadSector(err) {
			continue
		}
		singleBlock := int(at%DirectBlock)+len(part) <= DirectBlock
		if d.Failed != nil {
			d.Failed(at, len(part), singleBlock)
		}
		if !singleBlock {
			limit, err = DirectBlock, nil
		}
	}
	return n, err
}

// read makes one request.
func (d *Direct) read(b []byte, off int64) (int, error) {
	if d.Hook != nil {
		return d.Hook(d.cached, b, off)
	}
	if !d.Bypasses() {
		return d.cached.ReadAt(b, off)
	}
	skip := int(off % DirectBlock)
	size := (skip + len(b) + DirectBlock - 1) / DirectBlock * DirectBlock
	buf, inPlace := b, size == len(b) && uintptr(unsafe.Pointer(&b[0]))%DirectBlock == 0
	if !inPlace {
		pooled, ok := d.buffers.Get().(*[]byte)
		if !ok || len(*pooled) < size {
			pooled = new(AlignedBuffer(size))
		}
		defer d.buffers.Put(pooled)
		buf = (*pooled)[:size]
	}
	for i := 0; i < size; i += DirectBlock {
		buf[i] = 0 // btrfs falls back to the page cache if it meets a page of the buffer that is not mapped yet
	}
	got, err := preadOnce(d.direct, buf, off-int64(skip))
	if errors.Is(err, syscall.EINVAL) { // as for sectors above DirectBlock
		d.refused.Store(true)
		return d.cached.ReadAt(b, off)
	}
	if err != nil {
		return 0, &os.PathError{Op: "read", Path: d.cached.Name(), Err: err}
	}
	n := got
	if !inPlace {
		n = copy(b, buf[min(skip, got):got])
	}
	if atEnd := n == 0 || got%DirectBlock != 0; n < len(b) && atEnd {
		return n, io.EOF
	}
	return n, nil
}

// AlignedBuffer returns size bytes that begin at a multiple of DirectBlock.
func AlignedBuffer(size int) []byte {
	b := make([]byte, size+DirectBlock)
	skip := int(-uintptr(unsafe.Pointer(&b[0])) % DirectBlock)
	return b[skip : skip+size : skip+size]
}

// IsBadSector reports whether the disk or its file system has found the data damaged.
func IsBadSector(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG)
}

// IsFaultOfFile reports whether err is due to the state of one file or its path, rather than to that of the process.
func IsFaultOfFile(err error) bool {
	return IsBadSector(err) || slices.ContainsFunc(
		[]error{os.ErrPermission, syscall.EISDIR, syscall.ENOTDIR, syscall.ELOOP, syscall.ENXIO, errUnclean},
		func(fault error) bool { return errors.Is(err, fault) })
}

// ReadUncached returns the first size bytes of the file at path. It bypasses the page cache as [Direct] does, because
// the cache survives the loss of the disk.
func ReadUncached(path string, size int) ([]byte, error) {
	if f := openDirect(path); f != nil {
		defer f.Close()
		blocks := make([]byte, (size+DirectBlock-1)/DirectBlock*DirectBlock)
		n, err := (&Direct{cached: f, direct: f}).ReadAt(blocks, 0)
		if n >= size {
			return blocks[:size], nil
		}
		if !errors.Is(err, syscall.EINVAL) { // otherwise only the read refuses to bypass the cache
			return nil, ShortReadAt(err, int64(n))
		}
	}
	f, err := OpenRegular(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b := make([]byte, size)
	if err := ReadFull(f, b, 0); err != nil {
		return nil, err
	}
	return b, nil
}
