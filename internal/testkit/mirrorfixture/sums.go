package mirrorfixture

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// StubKeeper is a sumkeeper.Keeper for fakes to embed. Each method is done at once, and returns the function's error.
type StubKeeper func(context.Context) error

var _ sumkeeper.Keeper = StubKeeper(nil)

// Coverage implements sumkeeper.Keeper.
func (f StubKeeper) Coverage(ctx context.Context) (sumkeeper.Coverage, error) {
	return sumkeeper.Coverage{}, f(ctx)
}

// ListBlobs implements sumkeeper.Keeper.
func (f StubKeeper) ListBlobs(ctx context.Context, _ sumkeeper.BlobRange) (*sumkeeper.BlobPage, error) {
	return nil, f(ctx)
}

// CheckFiles implements sumkeeper.Keeper.
func (f StubKeeper) CheckFiles(ctx context.Context) error { return f(ctx) }

// AdoptVerified implements sumkeeper.Keeper.
func (f StubKeeper) AdoptVerified(ctx context.Context, _ sumkeeper.Verification, _ int64) (sumkeeper.Progress, error) {
	return sumkeeper.Progress{Done: true}, f(ctx)
}

// AdoptMatching implements sumkeeper.Keeper.
func (f StubKeeper) AdoptMatching(ctx context.Context, _ int64) (sumkeeper.Progress, error) {
	return sumkeeper.Progress{Done: true}, f(ctx)
}

// Trust implements sumkeeper.Keeper.
func (f StubKeeper) Trust(ctx context.Context, _ bool) error { return f(ctx) }

// MarkCut implements sumkeeper.Keeper.
func (f StubKeeper) MarkCut(ctx context.Context, _ heal.CutBlob) error { return f(ctx) }

// MarkTarget implements sumkeeper.Keeper.
func (f StubKeeper) MarkTarget(ctx context.Context) error { return f(ctx) }

// RereadLog implements sumkeeper.Keeper.
func (f StubKeeper) RereadLog(ctx context.Context, _ sumkeeper.Copy) (sumkeeper.LogReread, error) {
	return sumkeeper.LogReread{Progress: sumkeeper.Progress{Done: true}}, f(ctx)
}

// RereadBlobs implements sumkeeper.Keeper.
func (f StubKeeper) RereadBlobs(ctx context.Context, _ sumkeeper.Copy, _ []sumkeeper.BlobDigest) (sumkeeper.BlobsReread, error) {
	return sumkeeper.BlobsReread{}, f(ctx)
}

// SettleTarget implements sumkeeper.Keeper.
func (f StubKeeper) SettleTarget(ctx context.Context, _ sumkeeper.Copy) (bool, error) {
	return false, f(ctx)
}

// SettleSource implements sumkeeper.Keeper.
func (f StubKeeper) SettleSource(ctx context.Context, _ sumkeeper.Copy) (bool, error) {
	return false, f(ctx)
}
