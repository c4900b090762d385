package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
)

// CopyOptions configures [Copy].
type CopyOptions struct {
	// AllowMissingBlobs copies a record whose blob the source lacks without the blob, instead of
	// failing. A file can notice such a loss only for a record that is a ZODB Blob pickle.
	AllowMissingBlobs bool
}

// Copy copies the transactions of src to dst, with their tids, metadata and blobs, makes them
// durable, and returns the last tid of dst. src may be in use: the copy is consistent, and has
// every commit that completed before the call. Nothing else may write to dst.
//
// dst must be empty, or an earlier copy of src, which Copy extends. After an error, dst holds a
// prefix of the log, so Copy can be called again. It returns a [*RolledBackError] if src lacks the last
// transaction of dst because it was restored or replaced, and another [*InvalidError] if src has been
// packed beyond the end of dst. If dst ends in packed transactions, as after an interrupted first copy,
// Copy compares all of dst with src, because a pack or a restore may have come between. It refuses a dst
// that then lacks an object.
//
// A single file or a ZEO server, unlike a mirror, can hide such a pack, as [View] describes. dst then
// keeps objects that src has deleted, so extend a copy of such a source before each pack.
func Copy(ctx context.Context, dst, src Storage, opts CopyOptions) (TID, error) {
	return logcopy.Copy(ctx, dst, src, opts.AllowMissingBlobs)
}
