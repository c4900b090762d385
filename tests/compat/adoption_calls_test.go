package compat

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
)

// adopted is the result of any method of sumkeeper.Keeper, in the form that the releases have recorded. For a method
// that has no steps, Done is a constant here; the listing also has the host's reply.
type adopted struct {
	Cursor, Bytes int64
	Done          bool
	Page          *sumkeeper.BlobPage
	Equal         bool
}

// sumsCall calls one method of k. Only those that make steps use the cursor.
type sumsCall func(ctx context.Context, k sumkeeper.Keeper, cursor int64) (adopted, error)

func progressed(p sumkeeper.Progress, err error) (adopted, error) {
	return adopted{Cursor: p.Cursor, Bytes: p.Bytes, Done: p.Done}, err
}

func adoptVerified(v sumkeeper.Verification) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, cursor int64) (adopted, error) {
		return progressed(k.AdoptVerified(ctx, v, cursor))
	}
}

func adoptMatching(ctx context.Context, k sumkeeper.Keeper, cursor int64) (adopted, error) {
	return progressed(k.AdoptMatching(ctx, cursor))
}

func trust(chosen bool) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
		return adopted{Done: true}, k.Trust(ctx, chosen)
	}
}

func listBlobs(r sumkeeper.BlobRange) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
		page, err := k.ListBlobs(ctx, r)
		return adopted{Page: page}, err
	}
}

func markTarget(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
	return adopted{Done: true}, k.MarkTarget(ctx)
}

func rereadLog(p native.Prefix) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
		read, err := k.RereadLog(ctx, sumkeeper.Copy(p))
		return adopted{Cursor: read.Cursor, Bytes: read.Bytes, Done: read.Done, Equal: read.Equal}, err
	}
}

func rereadBlobs(p native.Prefix, blobs ...sumkeeper.BlobDigest) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
		read, err := k.RereadBlobs(ctx, sumkeeper.Copy(p), blobs)
		return adopted{Cursor: read.Count, Bytes: read.Bytes, Equal: read.Equal}, err
	}
}

func settle(method func(sumkeeper.Keeper, context.Context, sumkeeper.Copy) (bool, error), p native.Prefix) sumsCall {
	return func(ctx context.Context, k sumkeeper.Keeper, _ int64) (adopted, error) {
		settled, err := method(k, ctx, sumkeeper.Copy(p))
		return adopted{Done: true, Equal: settled}, err
	}
}
