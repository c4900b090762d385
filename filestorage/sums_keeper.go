package filestorage

import (
	"context"
	"errors"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

var _ sumkeeper.Keeper = (*sumKeeper)(nil)

// sumKeeper implements sumkeeper.Keeper. A positive cursor is a position in the log. A negative one belongs to
// the blobs; see blob_sums.go.
type sumKeeper struct {
	s     *Storage
	blobs blobCensus
}

// Coverage implements sumkeeper.Keeper.
func (k *sumKeeper) Coverage(context.Context) (sumkeeper.Coverage, error) {
	k.refreshCount()
	k.s.mu.RLock()
	defer k.s.mu.RUnlock()
	c := k.s.f.Coverage()
	c.OpenedWithoutSums = k.s.openedWithoutSums.Load()
	c.OpenedWithoutBlobSums = k.s.openedWithoutBlobSums.Load()
	c.Rewritten, c.Blobs = k.s.rewritten.Load(), k.blobs.count.Load()
	if k.s.blobs == nil {
		c.Blobs = new(sumkeeper.BlobCount)
	}
	return c, nil
}

// withReader calls f unless the storage is closed, and keeps it open until f returns.
func withReader[T any](ctx context.Context, s *Storage, f func(*logReader) (T, error)) (none T, _ error) {
	r, err := s.newLogReader(ctx)
	if err != nil {
		return none, err
	}
	defer r.close()
	return f(r)
}

// withStep is like withReader, but calls f as a step of the reader.
func withStep[T any](ctx context.Context, s *Storage, f func(*logReader) (T, error)) (T, error) {
	return withReader(ctx, s, func(r *logReader) (result T, _ error) {
		err := r.step(func() (_ *datafs.Defect, err error) {
			result, err = f(r)
			return nil, err
		})
		return result, err
	})
}

// ListBlobs implements sumkeeper.Keeper.
func (k *sumKeeper) ListBlobs(ctx context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	return withReader(ctx, k.s, func(*logReader) (*sumkeeper.BlobPage, error) { return k.s.blobs.Digests(ctx, r.After, r.Through) })
}

// AdoptVerified implements sumkeeper.Keeper.
func (k *sumKeeper) AdoptVerified(ctx context.Context, v sumkeeper.Verification, cursor int64) (sumkeeper.Progress, error) {
	return withStep(ctx, k.s, func(r *logReader) (p sumkeeper.Progress, err error) {
		pos := cursor
		if cursor == 0 {
			if pos, err = r.adoptVerified(&v); err != nil {
				return p, err
			}
		}
		if cursor >= 0 {
			return r.adoptLog(pos, &v)
		}
		p.Done = true
		if v.Agreed && v.Blobs {
			if p, err = k.adoptBlobs(ctx, &v, cursor); !p.Done {
				return p, err
			}
		}
		return p, errors.Join(k.confirmVerified(r, &v), k.save())
	})
}

// confirmVerified clears the marks that v has made obsolete: that the blobs had no sums at Open, that the file is
// uncompared, and that the sums of the blocks or blobs are unconfirmed. The caller has adopted all data that v covers.
func (k *sumKeeper) confirmVerified(r *logReader, v *sumkeeper.Verification) error {
	k.s.blobs.DropTentative()
	if v.Blobs {
		k.s.openedWithoutBlobSums.Store(false)
	}
	if v.Agreed && (v.Blobs || k.s.blobs == nil) {
		r.src.setCompared()
	}
	if _, anyLost := r.src.lost.first(); v.Whole && !anyLost {
		r.src.Confirm()
	}
	if v.Blobs && (v.Agreed || v.Whole) {
		return k.s.blobs.Confirm(r.ctx)
	}
	return nil
}

// AdoptMatching implements sumkeeper.Keeper.
func (k *sumKeeper) AdoptMatching(ctx context.Context, cursor int64) (sumkeeper.Progress, error) {
	return withStep(ctx, k.s, func(r *logReader) (p sumkeeper.Progress, err error) {
		if cursor >= 0 {
			return r.adoptLog(cursor, &sumkeeper.Verification{})
		}
		p.Done = true
		if k.s.peers != nil {
			if p, err = k.adoptBlobs(ctx, nil, cursor); !p.Done {
				return p, err
			}
		}
		k.s.openedWithoutBlobSums.Store(false)
		return p, k.save()
	})
}

func (k *sumKeeper) save() error { return errors.Join(k.s.blobs.SyncSums(), k.s.saveSums()) }

// Trust implements sumkeeper.Keeper.
func (k *sumKeeper) Trust(ctx context.Context, chosen bool) error {
	r, err := k.s.newLogReader(ctx)
	if err != nil {
		return err
	}
	defer r.close()
	if chosen {
		if err := k.s.blobs.AcceptReplaced(ctx); err != nil {
			return err
		}
	}
	k.s.openedWithoutSums.Store(false)
	return k.s.unmarkRewritten()
}

// MarkCut implements sumkeeper.Keeper.
func (k *sumKeeper) MarkCut(ctx context.Context, cut heal.CutBlob) error {
	_, err := withReader(ctx, k.s, func(*logReader) (any, error) { return nil, k.s.blobs.MarkCut(ctx, cut) })
	return err
}
