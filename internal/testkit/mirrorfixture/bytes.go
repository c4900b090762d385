package mirrorfixture

import (
	"cmp"
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/storage"
)

// GatedCopier lets the wrapper of a file take part in byte copies. Gate precedes each call and piece, and may
// fail or hang.
type GatedCopier struct {
	File storage.Storage
	Gate func(context.Context) error
}

// Prefix implements [logcopy.ByteCopier].
func (g GatedCopier) Prefix(ctx context.Context) (logcopy.Prefix, error) {
	if err := g.Gate(ctx); err != nil {
		return logcopy.Prefix{}, err
	}
	return logcopy.ByteCopierOf(g.File).Prefix(ctx)
}

// ReadBytes implements [logcopy.ByteCopier].
func (g GatedCopier) ReadBytes(ctx context.Context, after logcopy.Prefix, through storage.TID) iter.Seq2[logcopy.Piece, error] {
	return func(yield func(logcopy.Piece, error) bool) {
		for p, err := range logcopy.ByteCopierOf(g.File).ReadBytes(ctx, after, through) {
			if err = cmp.Or(err, g.Gate(ctx)); !yield(p, err) || err != nil {
				return
			}
		}
	}
}

// AppendBytes implements [logcopy.ByteCopier].
func (g GatedCopier) AppendBytes(ctx context.Context, pieces iter.Seq[logcopy.Piece]) (storage.TID, error) {
	var failure error
	last, err := logcopy.ByteCopierOf(g.File).AppendBytes(ctx, func(yield func(logcopy.Piece) bool) {
		for p := range pieces {
			if failure = g.Gate(ctx); failure != nil || !yield(p) {
				return
			}
		}
	})
	return last, cmp.Or(failure, err)
}
