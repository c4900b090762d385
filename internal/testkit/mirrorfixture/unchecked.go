package mirrorfixture

import (
	"context"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
)

// Unchecked returns a backend that does not repair itself, as if its data had no sums.
func Unchecked(b raidstorage.Backend) raidstorage.Backend {
	open := b.Open
	b.Open = func(ctx context.Context) (raidstorage.Storage, error) { return open(openargs.WithPeers(ctx, nil)) }
	return b
}
