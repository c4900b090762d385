package loadhint

import "context"

type sharedKey struct{}

// Shared marks loads whose data does not reach the application, which might modify it. The record cache may then
// return the same slice to several callers.
func Shared(ctx context.Context) context.Context { return context.WithValue(ctx, sharedKey{}, true) }

// IsShared reports whether ctx descends from [Shared].
func IsShared(ctx context.Context) bool { return ctx.Value(sharedKey{}) != nil }
