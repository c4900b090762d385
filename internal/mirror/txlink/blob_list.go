package txlink

import "context"

// BlobList reports whether the sums beside a data file list a blob for the revision of oid in transaction tid.
type BlobList func(ctx context.Context, oid, tid uint64) (bool, error)

// SetBlobList sets the result of [BlobListOf]. The storage must not be in use yet.
func SetBlobList(l *Link, list BlobList) { l.blobList = list }

// BlobListOf returns the list of the storage of l, or nil. l may be nil.
func BlobListOf(l *Link) BlobList {
	if l == nil {
		return nil
	}
	return l.blobList
}

// Has calls list, unless that is nil.
func (list BlobList) Has(ctx context.Context, oid, tid uint64) (bool, error) {
	if list == nil {
		return false, nil
	}
	return list(ctx, oid, tid)
}
