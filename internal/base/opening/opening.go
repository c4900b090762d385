// Package opening holds what the storage contract, the mirror and the server share about the opening of
// backends and mirrors. It is a leaf, so that all of them can import it.
package opening

import "context"

type (
	mustExistKey struct{}
	decisionKey  struct{}
)

// WithDecision returns a context for opening mirrors whose Force comes from a stored decision, and not
// from the flag -force. Such a Force always applies, is not recorded as a use of the flag, and lowers
// the default quorums to one until enough backends are in sync.
func WithDecision(ctx context.Context) context.Context {
	return context.WithValue(ctx, decisionKey{}, true)
}

// Decided reports whether ctx comes from [WithDecision].
func Decided(ctx context.Context) bool { return ctx.Value(decisionKey{}) != nil }

// WithMustExist returns a context for which [MustExist] returns exists.
func WithMustExist(ctx context.Context, exists bool) context.Context {
	return context.WithValue(ctx, mustExistKey{}, exists)
}

// MustExist reports whether the storage that is opened with ctx must already exist.
func MustExist(ctx context.Context) bool {
	exists, _ := ctx.Value(mustExistKey{}).(bool)
	return exists
}
