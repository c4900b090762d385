package osfile

import (
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CacheReader reads a file from the page cache, without waiting for the disk.
//
// RWF_NOWAIT alone does not ensure that. Since Linux 6.12, a read of a missing page starts to fetch
// it, which blocks on the file system's metadata or on the full queue of a hung device. The reader
// therefore asks the kernel first whether the pages are present.
type CacheReader struct {
	fd          uintptr
	ask         bool    // whether to call cachestat before each read
	flags       uintptr // of preadv2
	unsupported atomic.Bool
}

// NewCacheReader returns a reader for f, which must stay open while the reader is in use. It also
// stops reads from updating the access time of f, which can wait for the file system's journal.
func NewCacheReader(f *os.File) *CacheReader {
	r := &CacheReader{fd: f.Fd()}
	var fs unix.Statfs_t
	_ = unix.Fstatfs(int(r.fd), &fs) // the type is then unknown
	switch uint32(fs.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC:
		r.ask, r.flags = nowaitStartsReads(kernelRelease()), unix.RWF_NOWAIT
	case unix.TMPFS_MAGIC: // it has no disk
	default: // it may contact a server, or keep its data outside this file's page cache
		r.unsupported.Store(true)
	}
	if flags, err := unix.FcntlInt(r.fd, unix.F_GETFL, 0); err == nil {
		_, _ = unix.FcntlInt(r.fd, unix.F_SETFL, flags|unix.O_NOATIME) // only the owner may
	}
	return r
}

func kernelRelease() string {
	var name unix.Utsname
	_ = unix.Uname(&name) // the release is then empty
	return unix.ByteSliceToString(name.Release[:])
}

func nowaitStartsReads(release string) bool {
	var major, minor int
	_, err := fmt.Sscanf(release, "%d.%d", &major, &minor)
	return err != nil || major > 6 || major == 6 && minor >= 12
}

// Read fills b, which must not be empty, from offset off. It returns false if that needs the disk or
// fails. The error is [errors.ErrUnsupported] if the platform or the file system cannot read in this way.
func (r *CacheReader) Read(b []byte, off int64) (bool, error) {
	return r.ReadIfCached(b, off, int64(len(b)))
}

// ReadIfCached is Read for a caller that must not start the kernel's read-ahead, which a cached page can do. Where that is
// possible, it returns false unless size bytes at off are cached. size is at least the length of b.
func (r *CacheReader) ReadIfCached(b []byte, off, size int64) (bool, error) {
	if r.unsupported.Load() {
		return false, errors.ErrUnsupported
	}
	if r.ask {
		cached, err := r.has(off, size)
		if err != nil {
			r.unsupported.Store(true)
			return false, errors.ErrUnsupported
		}
		if !cached {
			return false, nil
		}
	}
	vector := unix.Iovec{Base: &b[0]}
	vector.SetLen(len(b))
	// The offset has two words, of which a 64-bit kernel ignores the high one.
	n, _, errno := unix.Syscall6(unix.SYS_PREADV2, r.fd, uintptr(unsafe.Pointer(&vector)), 1, uintptr(off), uintptr(off>>32), r.flags)
	if errno == unix.EOPNOTSUPP || errno == unix.ENOSYS || errno == unix.EPERM {
		r.unsupported.Store(true)
		return false, errors.ErrUnsupported
	}
	return errno == 0 && int(n) == len(b), nil
}

// Lacks reports whether the page cache is known to lack some of the size bytes at off. Linux reports that since 6.5.
func (r *CacheReader) Lacks(off, size int64) bool {
	if r.unsupported.Load() {
		return false
	}
	cached, err := r.has(off, size)
	return err == nil && !cached
}

// has reports whether the page cache has all size bytes at off.
func (r *CacheReader) has(off, size int64) (bool, error) {
	// The call only counts pages in memory, so the scheduler need not know of it.
	pages, stat := unix.CachestatRange{Off: uint64(off), Len: uint64(size)}, unix.Cachestat_t{}
	_, _, errno := unix.RawSyscall6(unix.SYS_CACHESTAT, r.fd, uintptr(unsafe.Pointer(&pages)), uintptr(unsafe.Pointer(&stat)), 0, 0, 0)
	if errno != 0 {
		return false, errno
	}
	page := int64(os.Getpagesize())
	return int64(stat.Cache) > (off+size-1)/page-off/page, nil
}

// Prefetch makes the kernel read n bytes at off of f into the page cache. It may block.
//
// Unlike the kernel's own read-ahead, it marks no page at which a later read would start more I/O.
func Prefetch(f *os.File, off, n int64) {
	if conn, err := f.SyscallConn(); err == nil {
		_ = conn.Control(func(fd uintptr) { _ = unix.Fadvise(int(fd), off, n, unix.FADV_WILLNEED) }) // only a hint
	}
}
