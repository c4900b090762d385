package blobstore

import (
	"context"
	"errors"
	"hash/crc32"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/pool"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// chunkSize is the part of a blob that one CRC-32C covers.
const chunkSize = readers.ChunkSize

// sums holds the size of a blob and the CRC-32C of each chunk. The zero value describes an empty blob, and
// a nil pointer one that has no sums.
type sums struct {
	size  int64
	crcs  []uint32
	flags flags
	// damaged describes the file instead, if that is known to fail these sums. Only [table.record] stores it.
	damaged *sums
}

// flags records the origin of an entry of the table. Its values are part of the format.
type flags uint8

const (
	// The first bit is reserved. Version 0.8 sets it for a file that had just been written, also in messages and archives.
	_ flags = 1 << iota
	// unconfirmed sums were found beside a log that another program may have replaced; see [Distrust].
	unconfirmed
	// copied marks damaged contents that the mirror has copied between backends; see lost.go.
	copied
	// padded marks damaged contents that have zeros in place of the bad sectors of their source.
	padded
	// cutShort marks damaged contents whose sums are those of a longer copy; see cut.go.
	cutShort
)

func (m *sums) is(f flags) bool { return m != nil && m.flags&f != 0 }

// with returns a copy of m that has exactly the flags f.
func (m *sums) with(f flags) *sums { return &sums{size: m.size, crcs: m.crcs, flags: f} }

func extendCRC(crc uint32, b []byte) uint32 {
	return crc32.Update(crc, crc32.MakeTable(crc32.Castagnoli), b) // the library caches the table
}

// add appends b to the blob.
func (m *sums) add(b []byte) {
	all := readers.Sums{Size: m.size, CRCs: m.crcs}
	all.Add(b)
	m.size, m.crcs = all.Size, all.CRCs
}

// chunkLen returns the length of chunk i.
func (m *sums) chunkLen(i int) int { return int(min(chunkSize, m.size-int64(i)*chunkSize)) }

// matches reports whether b begins with chunk i.
func (m *sums) matches(i int, b []byte) bool {
	return i < len(m.crcs) && len(b) >= m.chunkLen(i) && extendCRC(0, b[:m.chunkLen(i)]) == m.crcs[i]
}

// equal reports whether both sums exist and are the same.
func (m *sums) equal(other *sums) bool {
	return m != nil && other != nil && m.size == other.size && slices.Equal(m.crcs, other.crcs)
}

// buffers recycles the memory of copies and reads.
type buffers struct{ small, large pool.Of[[]byte] }

func (b *buffers) class(size int64) (*pool.Of[[]byte], int) {
	if size <= bufferSize {
		return &b.small, bufferSize
	}
	return &b.large, chunkSize
}

// get returns a buffer for any chunk of a blob of the given size.
func (b *buffers) get(size int64) *[]byte {
	class, n := b.class(size)
	if buf, ok := class.Get(); ok {
		return buf
	}
	return new(osfile.AlignedBuffer(n))
}

func (b *buffers) put(buf *[]byte) {
	class, _ := b.class(int64(len(*buf)))
	class.Put(buf)
}

// sumFile reads a file that is staged without a copy. It has just been written or compared, so it is
// normally in the page cache.
func (s *Store) sumFile(ctx context.Context, f *os.File) (*sums, error) {
	buf, sum := s.buffers.get(bufferSize), new(sums)
	defer s.buffers.put(buf)
	for ctx.Err() == nil {
		n, err := f.ReadAt(*buf, sum.size)
		sum.add((*buf)[:n])
		if err == io.EOF {
			return sum, nil
		} else if err != nil {
			return nil, s.opts.IOError("stage blob", err)
		}
		deadline.Report(ctx)
	}
	return nil, ctx.Err()
}

// sumAndSync combines sumFile and syncBlob, so that the one runs while the other waits for the disk.
func (s *Store) sumAndSync(ctx context.Context, oid storage.OID, path string) (sum *sums, err error) {
	f, err := osfile.OpenRegular(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	var summing sync.WaitGroup
	if info, _ := f.Stat(); info != nil && info.Size() <= bufferSize { // quicker than waking a thread
		sum, err = s.sumFile(ctx, f)
	} else {
		summing.Go(func() { sum, err = s.sumFile(ctx, f) })
	}
	synced := s.syncBlob(oid, f)
	summing.Wait()
	return sum, errors.Join(synced, err, f.Close())
}

// SyncSums makes the recorded sums durable, which otherwise the kernel or Close does. s may be nil.
func (s *Store) SyncSums() error {
	if s == nil || s.opts.ReadOnly {
		return nil
	}
	return s.dir.table.sync()
}

// PruneSums frees the entries of blobs that another program has removed, and damaged ones. listed is a recent
// result of List. PruneSums returns only the errors of interrupted, which it calls regularly.
func (s *Store) PruneSums(listed []Name, interrupted func() error) error {
	defer s.dir.table.reduced.Store(true) // the pack may remove the blobs that lack sums
	return s.dir.table.prune(interrupted, func(name Name) bool {
		name.TID &^= lostBit
		if _, found := slices.BinarySearchFunc(listed, name, Compare); found {
			return false
		}
		_, err := os.Lstat(s.dir.file(name.OID, name.TID))
		return isMissing(err) && s.dir.isPresent()
	})
}
