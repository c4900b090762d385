package filestorage

import (
	"context"
	"io"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
	"github.com/zeoraid/raidstorage/internal/format/savedlog"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A tool that copies or inspects a file consults the sums beside it, if they belong to it, and changes neither (rule V16).
// The source of a copy has the checked reads of a backend, except that a rebuilt block only goes to the reader. An
// inspection and a truncation must see the file as it is, so they use an audit instead.

// sourcePeers are the peers of a read-only storage that is the source of a copy.
type sourcePeers struct{ heal.Peers }

// loadSumsBeside is loadSums for a read-only storage. It reports whether the sums of the blobs belong to another log.
func (s *Storage) loadSumsBeside(ctx context.Context, size int64, blobDir string) (foreign bool) {
	if found, err := s.readSums(ctx); !found || err != nil {
		_, isSaved := savedlog.Live(s.path) // version 0.7 saves only the sums of the blobs
		return !isSaved && !exists(s.path+blobdir.SumsSuffix)
	}
	if rewritten, _ := s.wasRewritten(ctx, size); rewritten {
		s.f.DropSums()
		return size > datafs.MagicLen // an empty log has no blobs of its own
	}
	return exists(s.path+savedlog.RewrittenSuffix) && blobstore.HasReleasedSums(blobDir)
}

// audit finds the blocks that fail their sums. It is quickest for ascending ranges.
type audit struct {
	s *Storage
	r io.ReaderAt // reads the file as it is

	buf      []byte
	from, to int64   // the range that was read last
	failed   []int64 // its blocks that fail
}

// auditChunk is the number of bytes that an audit reads at a time.
const auditChunk = 16 * logfile.BlockSize

// openAudit returns an audit of the file at path, which r reads, without an index. The caller must close it.
func openAudit(ctx context.Context, path, blobDir string, r io.ReaderAt) (*audit, error) {
	s := newStorage(path, Options{ReadOnly: true}, logfile.New(path, true, diskguard.NoTimeout))
	f, size, err := s.data.Open(logfile.OpenOptions{})
	if err != nil {
		return nil, err
	}
	s.f = &source{File: f}
	s.foreignSums = s.loadSumsBeside(ctx, size, blobDir)
	return &audit{s: s, r: r}, nil
}

func (a *audit) close() error { return a.s.data.Close() }

// failing yields the failing blocks that have bytes between from and to.
func (a *audit) failing(ctx context.Context, src *source, from, to int64) iter.Seq[int64] {
	return func(yield func(int64) bool) {
		summed, _ := src.Committed()
		for off := from - from%logfile.BlockSize; off < min(to, summed) && ctx.Err() == nil; off += logfile.BlockSize {
			if off < a.from || off >= a.to {
				a.from, a.to = off, min(off+auditChunk, summed)
				a.buf = slices.Grow(a.buf[:0], auditChunk)[:a.to-off]
				n, _ := a.r.ReadAt(a.buf, off) // the caller's own read reports a failure
				a.failed = src.Failing(a.buf[:n], off)
			}
			if slices.Contains(a.failed, off) && !yield(off) {
				return
			}
		}
	}
}

// damaged is like failing, but yields nothing if another program has reordered the file. The second value is the
// block's state, or nil if damage hides the transaction in which it begins.
func (a *audit) damaged(ctx context.Context, from, to int64) iter.Seq2[int64, *rebuild] {
	return func(yield func(int64, *rebuild) bool) {
		summed, _ := a.s.f.Committed()
		for off := range a.failing(ctx, a.s.f, from, to) {
			if (rebuilder{a.s, a.s.f}).wasReordered(ctx) || !yield(off, a.s.examineAt(ctx, off, summed)) {
				return
			}
		}
	}
}

// suspectsFrom returns the transactions from pos on whose damage only the sums show, unless an iteration marks them
// itself. The caller holds the commit lock.
func (s *Storage) suspectsFrom(ctx context.Context, pos int64) map[storage.TID]bool {
	if s.f.Checks() {
		return nil
	}
	tids, a := make(map[storage.TID]bool), audit{s: s, r: s.f.Unchecked(ctx)}
	for _, b := range a.damaged(ctx, pos, s.end) {
		if b == nil {
			continue // the iteration fails there
		}
		suspects, _ := b.suspects()
		for _, h := range suspects {
			if h.Pos >= pos {
				tids[h.TID] = true
			}
		}
	}
	return tids
}

// useSums lets the inspection consult the sums.
func (in *inspection) useSums(ctx context.Context) (err error) {
	if in.audit, err = openAudit(ctx, in.path, in.opts.BlobDir, in.sectors); err == nil && in.opts.BlobDir != "" {
		in.blobFiles, err = blobstore.OpenFiles(ctx, in.path, in.opts.BlobDir, in.audit.s.foreignSums)
	}
	return err
}

// failsSums reports whether p has bytes in a block that fails its sum for no visible reason.
func (in *inspection) failsSums(ctx context.Context, p *segment) bool {
	for off, b := range in.audit.damaged(ctx, p.Pos, p.next) {
		switch {
		case in.sectors.isBad(off, off+1):
		case b == nil:
			if isOnlyInP := p.Pos <= off && off+logfile.BlockSize <= p.next; isOnlyInP {
				return true
			}
		case !in.showsDamage(b):
			suspects, _ := b.suspects()
			if slices.ContainsFunc(suspects, func(h datafs.TxnHeader) bool { return h.Pos == p.Pos }) {
				return true
			}
		}
	}
	return false
}

// showsDamage reports whether a repair explains the block's failure, or a malformed header, trailer or pickle, which has
// its own finding.
func (in *inspection) showsDamage(b *rebuild) bool {
	if b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen]) {
		return true
	}
	for pos := b.start; pos < b.end; {
		h, bad, err := b.disk.Header(pos)
		if bad == nil && err == nil && h.End() < b.end {
			bad, err = b.disk.Trailer(h)
		}
		if bad != nil || err != nil || h.Status == datafs.StatusCheckpoint || b.disk.WasMended(h) {
			return true
		}
		for at := max(h.Records(), b.resume); at < min(h.End(), b.end); {
			rec, bad, err := b.disk.Record(at, h)
			if bad != nil || err != nil {
				return true
			}
			if at = rec.Next(); rec.Size > 0 && at > b.Offset {
				if ok, _ := in.readable(rec); !ok {
					return true
				}
			}
		}
		pos = h.Next()
	}
	return false
}
