package guard

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

var _ sumkeeper.Keeper = (*Storage)(nil)

func (s *Storage) sumKeeper() (sumkeeper.Keeper, error) {
	if keeper := s.r.current().Sums; keeper != nil {
		return keeper, nil
	}
	return nil, &storage.UnsupportedError{Storage: s.Name(), Capability: "checked reads"}
}

// Coverage implements [sumkeeper.Keeper].
func (s *Storage) Coverage(ctx context.Context) (sumkeeper.Coverage, error) {
	keeper, err := s.sumKeeper()
	if err != nil {
		return sumkeeper.Coverage{}, err
	}
	return timed(ctx, s, opInspect, keeper.Coverage)
}

// withKeeper makes a call that may read much of the backend's data.
func withKeeper[T any](ctx context.Context, s *Storage, call func(context.Context, sumkeeper.Keeper) (T, error)) (none T, _ error) {
	keeper, err := s.sumKeeper()
	if err != nil {
		return none, err
	}
	return long(ctx, s.r, s.r.repairPolicy(), nil, func(ctx context.Context, _ func(context.Context) error) (T, error) {
		return call(ctx, keeper)
	})
}

// ListBlobs implements [sumkeeper.Keeper].
func (s *Storage) ListBlobs(ctx context.Context, r sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (*sumkeeper.BlobPage, error) {
		return k.ListBlobs(ctx, r)
	})
}

// CheckFiles implements [sumkeeper.Keeper].
func (s *Storage) CheckFiles(ctx context.Context) error {
	_, err := withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (any, error) { return nil, k.CheckFiles(ctx) })
	return err
}

// AdoptVerified implements [sumkeeper.Keeper].
func (s *Storage) AdoptVerified(ctx context.Context, v sumkeeper.Verification, cursor int64) (sumkeeper.Progress, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (sumkeeper.Progress, error) {
		return k.AdoptVerified(ctx, v, cursor)
	})
}

// AdoptMatching implements [sumkeeper.Keeper].
func (s *Storage) AdoptMatching(ctx context.Context, cursor int64) (sumkeeper.Progress, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (sumkeeper.Progress, error) {
		return k.AdoptMatching(ctx, cursor)
	})
}

// Trust implements [sumkeeper.Keeper].
func (s *Storage) Trust(ctx context.Context, chosen bool) error {
	_, err := withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (any, error) { return nil, k.Trust(ctx, chosen) })
	return err
}

// MarkCut implements [sumkeeper.Keeper].
func (s *Storage) MarkCut(ctx context.Context, cut heal.CutBlob) error {
	_, err := withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (any, error) { return nil, k.MarkCut(ctx, cut) })
	return err
}

// MarkTarget implements [sumkeeper.Keeper].
func (s *Storage) MarkTarget(ctx context.Context) error {
	_, err := withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (any, error) { return nil, k.MarkTarget(ctx) })
	return err
}

// RereadLog implements [sumkeeper.Keeper].
func (s *Storage) RereadLog(ctx context.Context, c sumkeeper.Copy) (sumkeeper.LogReread, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (sumkeeper.LogReread, error) {
		return k.RereadLog(ctx, c)
	})
}

// RereadBlobs implements [sumkeeper.Keeper].
func (s *Storage) RereadBlobs(ctx context.Context, c sumkeeper.Copy, blobs []sumkeeper.BlobDigest) (sumkeeper.BlobsReread, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (sumkeeper.BlobsReread, error) {
		return k.RereadBlobs(ctx, c, blobs)
	})
}

// SettleTarget implements [sumkeeper.Keeper].
func (s *Storage) SettleTarget(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (bool, error) { return k.SettleTarget(ctx, c) })
}

// SettleSource implements [sumkeeper.Keeper].
func (s *Storage) SettleSource(ctx context.Context, c sumkeeper.Copy) (bool, error) {
	return withKeeper(ctx, s, func(ctx context.Context, k sumkeeper.Keeper) (bool, error) { return k.SettleSource(ctx, c) })
}
