// Package opening holds what the storage contract, the mirror and the server share about the opening of
// backends and mirrors. It lies below package storage, so that all of them can import it.
package opening

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/silence"
)

type mustExistKey struct{}

// ForMirror returns a context for calling Backend.Open on behalf of a mirror, as a host does for a mirror on another
// host. With it, [MustExist] returns exists, and storage.StillOpening calls progress, which must not block.
func ForMirror(ctx context.Context, exists bool, progress func()) context.Context {
	return WithMustExist(silence.ObserveWork(ctx, progress), exists)
}

// WithMustExist returns a context for which [MustExist] returns exists.
func WithMustExist(ctx context.Context, exists bool) context.Context {
	return context.WithValue(ctx, mustExistKey{}, exists)
}

// MustExist reports whether the storage that is opened with ctx must already exist.
func MustExist(ctx context.Context) bool {
	exists, _ := ctx.Value(mustExistKey{}).(bool)
	return exists
}
