package remote

import (
	"context"

	"github.com/zeoraid/raidstorage"
)

var (
	_ raidstorage.KeptFinder    = (*view)(nil)
	_ raidstorage.StagedPacker  = (*view)(nil)
	_ raidstorage.PackEstimator = (*view)(nil)
)

// Pack implements raidstorage.Packer. If the view ends the pack does, unless it switches files.
func (v *view) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	_, err := changes(ctx, v, func(ctx context.Context, p raidstorage.Packer) (nothing, error) {
		return nothing{}, p.Pack(ctx, opts)
	})
	return err
}

// FindGarbage implements raidstorage.GarbageFinder.
func (v *view) FindGarbage(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return asks(ctx, v, func(ctx context.Context, g raidstorage.GarbageFinder) ([]raidstorage.OID, error) {
		return g.FindGarbage(ctx, through, decide)
	})
}

// FindKept implements raidstorage.KeptFinder.
func (v *view) FindKept(ctx context.Context, through raidstorage.TID, decide func(context.Context) error) (garbage, kept []raidstorage.OID, err error) {
	found, err := asks(ctx, v, func(ctx context.Context, k raidstorage.KeptFinder) (found [2][]raidstorage.OID, err error) {
		found[0], found[1], err = k.FindKept(ctx, through, decide)
		return found, err
	})
	return found[0], found[1], err
}

// EstimatePack implements raidstorage.PackEstimator.
func (v *view) EstimatePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.PackEstimate, error) {
	return asks(ctx, v, func(ctx context.Context, p raidstorage.PackEstimator) (raidstorage.PackEstimate, error) {
		return p.EstimatePack(ctx, opts)
	})
}

// StagePack implements raidstorage.StagedPacker. What is staged ends with the view.
func (v *view) StagePack(ctx context.Context, opts raidstorage.PackOptions) (raidstorage.StagedPack, error) {
	inner, err := asks(ctx, v, func(ctx context.Context, p raidstorage.StagedPacker) (raidstorage.StagedPack, error) {
		return p.StagePack(ctx, opts)
	})
	if err != nil {
		return nil, err
	}
	end, held := v.hold(inner.End)
	if !held {
		_ = inner.End(context.WithoutCancel(ctx)) // nothing has changed
		return nil, v.refusal()
	}
	return &stagedPack{v, inner, end}, nil
}

// stagedPack is a staged pack of a view.
type stagedPack struct {
	v     *view
	inner raidstorage.StagedPack
	end   func(context.Context) error
}

// Relinked implements raidstorage.StagedPack. It changes nothing, but is to be over before the
// pack ends.
func (s *stagedPack) Relinked(ctx context.Context, after raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return change(ctx, s.v, func(ctx context.Context) ([]raidstorage.OID, error) { return s.inner.Relinked(ctx, after, decide) })
}

// CatchUp implements raidstorage.StagedPack.
func (s *stagedPack) CatchUp(ctx context.Context) error {
	_, err := change(ctx, s.v, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.CatchUp(ctx) })
	return err
}

// Switch implements raidstorage.StagedPack.
func (s *stagedPack) Switch(ctx context.Context) error {
	_, err := change(ctx, s.v, func(ctx context.Context) (nothing, error) { return nothing{}, s.inner.Switch(ctx) })
	return err
}

// End implements raidstorage.StagedPack.
func (s *stagedPack) End(ctx context.Context) error { return s.end(ctx) }
