package offline

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// maxFolio is the most that one bad sector makes unreadable in the page cache.
const maxFolio = 2 << 20

// sectorReader reads a file that may have bad sectors, and returns zeros for their blocks. Zeros can pass for an oid, a
// deletion or a part of a string, so a caller must check with [sectorReader.isBad] what it has read. It prefers
// the page cache, which may hold the last copy of a block. It is not safe for concurrent use.
type sectorReader struct {
	cached, direct io.ReaderAt
	size           int64
	bad            []int64 // the offsets of the unreadable blocks, sorted
}

// ReadAt implements [io.ReaderAt]. It does not read a bad block twice, because each attempt can take a disk seconds.
func (r *sectorReader) ReadAt(b []byte, off int64) (n int, err error) {
	end := off + int64(len(b))
	if !r.isBad(off-maxFolio, end+maxFolio) {
		if n, err = r.cached.ReadAt(b, off); !osfile.IsBadSector(err) {
			return n, err
		}
	}
	for at := off + int64(n); at < end; at = off + int64(n) {
		if at >= r.size {
			return n, io.EOF
		}
		block := at - at%osfile.DirectBlock
		i, known := slices.BinarySearch(r.bad, block)
		if known {
			part := b[n : min(end, r.size, block+osfile.DirectBlock)-off]
			clear(part)
			n += len(part)
			continue
		}
		part := b[n:]
		if i < len(r.bad) {
			part = b[n : min(end, r.bad[i])-off]
		}
		more, err := r.direct.ReadAt(part, at)
		n, at = n+more, at+int64(more)
		if osfile.IsBadSector(err) {
			r.bad = slices.Insert(r.bad, i, at-at%osfile.DirectBlock)
		} else if err != nil {
			return n, err
		}
	}
	return n, nil
}

// isBad reports whether a read has failed for any of the bytes between from and to.
func (r *sectorReader) isBad(from, to int64) bool {
	i, _ := slices.BinarySearch(r.bad, from-osfile.DirectBlock+1)
	return from < to && i < len(r.bad) && r.bad[i] < to
}

// next is [walker.next], and also reports the bad sectors of the segment.
func (in *inspection) next(ctx context.Context, pos int64) (segment, error) {
	p, err := in.walker.next(ctx, pos)
	for ; err == nil && in.probed < p.next; in.probed = min(in.probed+datafs.WindowSize, in.end) { // the walker reads only headers
		if err = ctx.Err(); err == nil {
			in.probe.File, in.probe.End = in.sectors, in.end
			_, err = in.probe.At(in.probed, int(min(datafs.WindowSize, in.end-in.probed)))
		}
	}
	if err != nil || !in.sectors.isBad(p.Pos, p.next) {
		return p, err
	}
	p.damaged, p.badMeta = true, in.sectors.isBad(p.Pos+datafs.StatusOffset+1, min(p.Records(), p.next))
	for at := max(in.named, p.Pos-p.Pos%osfile.DirectBlock); at < p.next; at += osfile.DirectBlock {
		first := at
		for at < in.end && in.sectors.isBad(at, at+1) {
			at += osfile.DirectBlock
		}
		if at > first {
			in.named = at
			length := min(at, in.end) - first
			in.found(Finding{
				Kind:   kindUnreadable,
				Offset: first,
				Length: length,
				Text:   fmt.Sprintf("bad sector: the disk cannot read these %d bytes", length),
			})
		}
	}
	return p, nil
}
