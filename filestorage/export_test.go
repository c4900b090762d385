package filestorage

import (
	"context"
	"io"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/testkit/indexmap"
	"github.com/zeoraid/raidstorage/storage"
)

// File is what fault tests wrap.
type File = vfs.File

// OpenWith is Open with a wrapped file.
func OpenWith(ctx context.Context, path string, opts Options, wrap func(File) File) (*Storage, error) {
	return openWith(ctx, path, opts, wrap)
}

// FullestDisk sets room to the disk with the least free space.
func FullestDisk(room *storage.Room, paths []string, ask func(path string) (free, disk int64, err error)) error {
	return leastFreeSpace(room, paths, ask)
}

// SpillAfter is how much of a transaction stays in memory.
const SpillAfter = spillAfter

// ReadIndex reads an index file and returns its entries.
func ReadIndex(r io.Reader, size int64) (entries map[uint64]int64, end int64, err error) {
	return indexmap.Read(r, size, tidOrderLen)
}

// WriteIndex writes an index file of the entries.
var WriteIndex = indexmap.Write

// FailingFile fails all writes, truncations and fsyncs, starting at call number At, counted from 0.
// Reads still work.
type FailingFile struct {
	File
	At    int64
	Err   error
	Once  bool // fails one call only
	Short bool // a failing write writes half
	calls atomic.Int64
}

func (f *FailingFile) fails() bool {
	n := f.calls.Add(1) - 1
	return n == f.At || n > f.At && !f.Once
}

// FailNext makes the next call fail.
func (f *FailingFile) FailNext() { f.At = f.calls.Load() }

// Fired reports whether a call has failed.
func (f *FailingFile) Fired() bool { return f.calls.Load() > f.At }

// WriteAt may fail.
func (f *FailingFile) WriteAt(b []byte, off int64) (int, error) {
	if !f.fails() {
		return f.File.WriteAt(b, off)
	}
	if f.Short {
		n, _ := f.File.WriteAt(b[:len(b)/2], off)
		return n, f.Err
	}
	return 0, f.Err
}

// Truncate may fail.
func (f *FailingFile) Truncate(size int64) error {
	if f.fails() {
		return f.Err
	}
	return f.File.Truncate(size)
}

// Sync may fail.
func (f *FailingFile) Sync() error {
	if f.fails() {
		return f.Err
	}
	return f.File.Sync()
}

// SaveIndexNow saves the index as the background saver would.
func SaveIndexNow(s *Storage) (int64, error) { return s.saver.SaveSnapshot() }

// Queued returns how many transactions wait for the disk.
func Queued(s *Storage) int { return len(s.queue.Queued()) }

// SetSettleAfter sets the number of deferred transactions that starts a round.
func SetSettleAfter(s *Storage, n int) { s.queue.SetFlushAfter(n) }

// Limits of a group commit.
const (
	MaxBatch    = commitqueue.MaxBatch
	MaxDeferred = commitqueue.MaxDeferred
)

// SeekIndex exposes a file's seek index.
type SeekIndex struct{ l seekIndex }

// Limits of the seek index.
const (
	MaxSeekPoints = maxSeekPoints
	SeekSpacing   = seekSpacing
)

func (l *SeekIndex) Reader() int { return l.l.generation() }
func (l *SeekIndex) AddPoint(tid storage.TID, pos int64, truncations int) {
	l.l.add(tid, pos, truncations)
}
func (l *SeekIndex) Cut(pos int64) { l.l.truncate(pos) }
func (l *SeekIndex) Len() int      { return len(l.l.points) }
func (l *SeekIndex) Around(from storage.TID, start, end int64) (front, back int64) {
	return l.l.around(from, start, end)
}

// ExplainNoSpace annotates an I/O error as on a file system with the given number of free inodes.
func ExplainNoSpace(err error, free int64) error {
	return explainNoSpace(err, func(string) (int64, int64) { return free, 1000 })
}

// DirOps is the set of directory operations that Pack uses.
type DirOps = vfs.FS

// OSDir returns the real file system.
func OSDir() DirOps { return vfs.OS("") }

// SetDir replaces the storage's file system.
func (s *Storage) SetDir(dir DirOps) { s.data.FS, s.saver.FS = dir, dir }

// LoseSpare frees the spare space, as if another process had taken it after its release.
func LoseSpare(s *Storage) { s.f.FreeSpare() }

// OrderKnown reports whether the check of the order of the tids has ended.
func OrderKnown(s *Storage) bool { return s.orderCheck() == nil }
