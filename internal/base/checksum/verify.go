package checksum

import (
	"context"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

// Mismatch is the reason of the CorruptError for a transaction that fails its checksum.
const Mismatch = "the transaction fails its checksum"

// Salvaging returns a context with which a FileStorage's Iterate reads a damaged transaction despite
// malformed fields that a copy does not need. If it cannot, it fails before it yields the transaction.
func Salvaging(ctx context.Context) context.Context {
	r := loadhint.ReadingOf(ctx)
	r.Salvage = true
	return loadhint.WithReading(ctx, r)
}

// IsSalvaging reports whether ctx comes from [Salvaging].
func IsSalvaging(ctx context.Context) bool { return loadhint.ReadingOf(ctx).Salvage }

// Verifying returns a context with which a FileStorage's Iterate fails at a damaged transaction,
// instead of yielding it with the damage mark.
func Verifying(ctx context.Context) context.Context {
	r := loadhint.ReadingOf(ctx)
	r.Verified = new(atomic.Bool)
	return loadhint.WithReading(ctx, r)
}

// IsVerifying reports whether ctx comes from [Verifying]. The caller must then verify checksums.
func IsVerifying(ctx context.Context) bool {
	honored := loadhint.ReadingOf(ctx).Verified
	if honored != nil {
		honored.Store(true)
	}
	return honored != nil
}

// Requested is like [IsVerifying], but does not oblige the caller.
func Requested(ctx context.Context) bool { return loadhint.ReadingOf(ctx).Verified != nil }

// Honored reports whether a storage has called [IsVerifying] with ctx. A ZEO client does not.
func Honored(ctx context.Context) bool {
	honored := loadhint.ReadingOf(ctx).Verified
	return honored != nil && honored.Load()
}
