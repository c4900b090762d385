package filestorage

import (
	"context"
	"io"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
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

// audit finds the damaged blocks of a storage's file.
type audit struct {
	s      *Storage
	blocks *rebuild.Audit
}

// newAudit returns an audit of the file of s, which r reads as it is.
func newAudit(s *Storage, r io.ReaderAt) *audit { return &audit{s, rebuild.NewAudit(s.f.File, r)} }

// openAudit returns an audit of the file at path, which r reads, without an index. The caller must close it.
func openAudit(ctx context.Context, path, blobDir string, r io.ReaderAt) (*audit, error) {
	s := newStorage(path, Options{ReadOnly: true}, logfile.New(path, true, diskguard.NoTimeout))
	f, size, err := s.data.Open(logfile.OpenOptions{})
	if err != nil {
		return nil, err
	}
	s.f = &source{File: f}
	s.foreignSums = s.loadSumsBeside(ctx, size, blobDir)
	return newAudit(s, r), nil
}

func (a *audit) close() error { return a.s.data.Close() }

// damaged yields the failing blocks between from and to, unless another program has reordered the file. The second
// value is the block's state, or nil if damage hides the transaction in which it begins.
func (a *audit) damaged(ctx context.Context, from, to int64) iter.Seq2[int64, *rebuild.Block] {
	return func(yield func(int64, *rebuild.Block) bool) {
		summed, _ := a.s.f.Committed()
		for off := range a.blocks.Failing(ctx, from, to) {
			if (rebuilder{a.s, a.s.f}).wasReordered(ctx) || !yield(off, rebuild.Examine(ctx, a.s.f.File, off, summed)) {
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
	tids, a := make(map[storage.TID]bool), newAudit(s, s.f.Unchecked(ctx))
	for _, b := range a.damaged(ctx, pos, s.end) {
		if b == nil {
			continue // the iteration fails there
		}
		suspects, _ := b.Suspects()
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
	readable := func(rec datafs.RecordHeader) bool { // an unreadable one has its own finding
		ok, _ := in.readable(rec)
		return ok
	}
	for off, b := range in.audit.damaged(ctx, p.Pos, p.next) {
		switch {
		case in.sectors.isBad(off, off+1):
		case b == nil:
			if isOnlyInP := p.Pos <= off && off+logfile.BlockSize <= p.next; isOnlyInP {
				return true
			}
		case !b.ShowsDamage(readable):
			suspects, _ := b.Suspects()
			if slices.ContainsFunc(suspects, func(h datafs.TxnHeader) bool { return h.Pos == p.Pos }) {
				return true
			}
		}
	}
	return false
}
