// Package opening holds what the storage contract, the mirror and the server share about the opening of
// backends and mirrors. It is a leaf, so that all of them can import it.
package opening

import "context"

type mustExistKey struct{}

// WithMustExist returns a context for which [MustExist] returns exists.
func WithMustExist(ctx context.Context, exists bool) context.Context {
	return context.WithValue(ctx, mustExistKey{}, exists)
}

// MustExist reports whether the storage that is opened with ctx must already exist.
func MustExist(ctx context.Context) bool {
	exists, _ := ctx.Value(mustExistKey{}).(bool)
	return exists
}
