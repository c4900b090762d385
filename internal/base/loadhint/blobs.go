package loadhint

import (
	"context"
	"sync/atomic"
)

type blobCheckKey struct{}

// BlobCheck saves the caller of an iteration a round trip for each blob that it would look for with
// storage.Mender.BlobStamp. A nil BlobCheck ignores reports.
type BlobCheck struct{ last atomic.Pointer[blobID] }

type blobID struct{ oid, tid uint64 }

// CheckBlobs marks an iteration whose caller opens no blobs, but checks that they exist.
func CheckBlobs(ctx context.Context) (context.Context, *BlobCheck) {
	c := new(BlobCheck)
	return context.WithValue(ctx, blobCheckKey{}, c), c
}

// BlobCheckOf returns the BlobCheck of ctx, or nil if it has none.
func BlobCheckOf(ctx context.Context) *BlobCheck {
	c, _ := ctx.Value(blobCheckKey{}).(*BlobCheck)
	return c
}

// Report states that the storage has found the blob of the record that it yields next.
func (c *BlobCheck) Report(oid, tid uint64) {
	if c != nil {
		c.last.Store(&blobID{oid, tid})
	}
}

// Found reports whether the storage has found the blob of the record that it has just yielded. If
// not, the caller must look for the blob itself.
func (c *BlobCheck) Found(oid, tid uint64) bool {
	last := c.last.Load()
	return last != nil && *last == blobID{oid, tid}
}

type missingBlobsKey struct{}

// ReportMissingBlobs marks an iteration whose caller can look for a blob elsewhere. The storage reports a record
// for which it has found no blob, although the object has had one.
func ReportMissingBlobs(ctx context.Context) (context.Context, *BlobCheck) {
	c := new(BlobCheck)
	return context.WithValue(ctx, missingBlobsKey{}, c), c
}

// MissingBlobsOf returns the result of [ReportMissingBlobs], or nil.
func MissingBlobsOf(ctx context.Context) *BlobCheck {
	c, _ := ctx.Value(missingBlobsKey{}).(*BlobCheck)
	return c
}
