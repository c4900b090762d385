package blobstore

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// offerWeak offers the weak chunks, which the disk may not return again.
func (r *rebuild) offerWeak(ctx context.Context) {
	for i, b := range r.weak {
		r.offer(ctx, i, b, heal.OwnCopy)
	}
}
