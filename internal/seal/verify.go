package seal

import "context"

type verifyKey struct{}

// Verifying returns a context with which a FileStorage's Iterate verifies each transaction's
// checksum before it yields the transaction. A copy needs that, because it would give corrupted
// data a valid checksum. Unlike a call of Prove for each transaction, it needs no search.
func Verifying(ctx context.Context) context.Context { return context.WithValue(ctx, verifyKey{}, true) }

// IsVerifying reports whether ctx comes from [Verifying].
func IsVerifying(ctx context.Context) bool { return ctx.Value(verifyKey{}) != nil }
