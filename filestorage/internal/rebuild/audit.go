package rebuild

import (
	"context"
	"io"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
)

// Audit finds the blocks that fail their sums. It is quickest for ascending ranges.
type Audit struct {
	src *logfile.File
	r   io.ReaderAt // reads the file as it is

	buf      []byte
	from, to int64   // the range that was read last
	failed   []int64 // its blocks that fail
}

// auditChunk is the number of bytes that an audit reads at a time.
const auditChunk = 16 * logfile.BlockSize

// NewAudit returns an audit of src, whose bytes r reads.
func NewAudit(src *logfile.File, r io.ReaderAt) *Audit { return &Audit{src: src, r: r} }

// FirstFailing returns the offset of the first failing block that has bytes between from and to.
func (a *Audit) FirstFailing(ctx context.Context, from, to int64) (off int64, found bool) {
	summed, _ := a.src.Committed()
	for off := from - from%logfile.BlockSize; off < min(to, summed) && ctx.Err() == nil; off += logfile.BlockSize {
		if off < a.from || off >= a.to {
			a.from, a.to = off, min(off+auditChunk, summed)
			a.buf = slices.Grow(a.buf[:0], auditChunk)[:a.to-off]
			n, _ := a.r.ReadAt(a.buf, off) // the caller's own read reports a failure
			a.failed = a.src.Failing(a.buf[:n], off)
		}
		if slices.Contains(a.failed, off) {
			return off, true
		}
	}
	return 0, false
}
