package filestorage

import (
	"context"
	"io"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/storage"
)

// A tool that copies or inspects a file checks it against the sums beside it, unless another program has rewritten the
// file (rule V16). The tool changes neither the file nor the sums.
// A read-only storage has the checked reads of a backend, except that a rebuilt block only goes to the reader. An
// inspection and a truncation must see the file as it is, so they use an audit instead.

// loadSumsBeside is loadSums for a read-only storage. It reports whether the sums of the blobs belong to another log.
func (s *Storage) loadSumsBeside(ctx context.Context, size int64, blobDir string) (foreign bool) {
	if found, err := s.readSums(ctx); !found || err != nil {
		// Without block sums, trust the blob sums only if their table is beside the log, or if the log is a saved one:
		// version 0.7 saves a log with only the sums of its blobs.
		_, isSaved := savedlog.Live(s.path)
		return !isSaved && !osfile.Exists(s.path+blobdir.SumsSuffix)
	}
	if rewritten, _ := s.wasRewritten(ctx, size); rewritten {
		s.f.DropSums()
		return size > datafs.MagicLen // an empty log has no blobs of its own
	}
	return osfile.Exists(s.path+savedlog.RewrittenSuffix) && blobstore.HasLegacySums(blobDir)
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

// Close implements offline.Audit.
func (a *audit) Close() error { return a.s.data.Close() }

// ForeignBlobSums implements offline.Audit.
func (a *audit) ForeignBlobSums() bool { return a.s.foreignSums }

// FirstDamaged implements offline.Audit. It finds nothing if another program has reordered the file.
func (a *audit) FirstDamaged(ctx context.Context, from, to int64) (off int64, b *rebuild.Block, found bool) {
	summed, _ := a.s.f.Committed()
	if off, found = a.blocks.FirstFailing(ctx, from, to); !found || (rebuilder{a.s, a.s.f}).wasReordered(ctx) {
		return 0, nil, false
	}
	return off, rebuild.Examine(ctx, a.s.f.File, off, summed), true
}

// suspectsFrom returns the transactions from pos on whose damage only the sums show, unless an iteration marks them
// itself. The caller holds the commit lock.
func (s *Storage) suspectsFrom(ctx context.Context, pos int64) map[storage.TID]bool {
	if s.f.Checks() {
		return nil
	}
	tids, a := make(map[storage.TID]bool), newAudit(s, s.f.Unchecked(ctx))
	for from, end := pos, s.end; ; {
		off, b, found := a.FirstDamaged(ctx, from, end)
		if !found {
			return tids
		}
		from = off + logfile.BlockSize
		if b == nil {
			continue // no suspects are needed, because the iteration fails at this block
		}
		suspects, _ := b.Suspects()
		for _, h := range suspects {
			if h.Pos >= pos {
				tids[h.TID] = true
			}
		}
	}
}
