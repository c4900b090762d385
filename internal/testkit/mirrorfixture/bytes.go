package mirrorfixture

import (
	"cmp"
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// GatedCopier lets the wrapper of a file take part in byte copies. Gate precedes each call and piece, and may
// fail or hang.
type GatedCopier struct {
	File storage.Storage
	Gate func(context.Context) error
}

// Prefix implements [native.ByteCopier].
func (g GatedCopier) Prefix(ctx context.Context) (native.Prefix, error) {
	if err := g.Gate(ctx); err != nil {
		return native.Prefix{}, err
	}
	return native.Of(g.File).Bytes.Prefix(ctx)
}

// ReadBytes implements [native.ByteCopier].
func (g GatedCopier) ReadBytes(ctx context.Context, after native.Prefix, through storage.TID) iter.Seq2[native.Piece, error] {
	return func(yield func(native.Piece, error) bool) {
		for p, err := range native.Of(g.File).Bytes.ReadBytes(ctx, after, through) {
			if err = cmp.Or(err, g.Gate(ctx)); !yield(p, err) || err != nil {
				return
			}
		}
	}
}

// AppendBytes implements [native.ByteCopier].
func (g GatedCopier) AppendBytes(ctx context.Context, pieces iter.Seq[native.Piece]) (storage.TID, error) {
	var failure error
	last, err := native.Of(g.File).Bytes.AppendBytes(ctx, func(yield func(native.Piece) bool) {
		for p := range pieces {
			if failure = g.Gate(ctx); failure != nil || !yield(p) {
				return
			}
		}
	})
	return last, cmp.Or(failure, err)
}
