package txlink

import "context"

// BlobFilter saves a caller that replaces many records from trying to open a blob for each. It returns false only if
// oid has no blob directory on any backend, which rules out a file for each revision that was committed before the
// filter was created (rule E9). It is not safe for concurrent use, and must not outlive one operation, because it
// misses the files that an operator restores.
//
// The record of a ZODB blob needs its file in any case, so the caller does not pass such an object to the filter.
type BlobFilter func(ctx context.Context, oid uint64) bool

// MayHave calls filter. A nil filter excludes nothing.
func (filter BlobFilter) MayHave(ctx context.Context, oid uint64) bool {
	return filter == nil || filter(ctx, oid)
}

// blobFilters creates the filters of a storage.
type blobFilters struct {
	owner  any
	create func() BlobFilter
}

// SetBlobFilter makes [NewBlobFilter] call create for s, the storage that embeds l. The storage must not be in use yet.
func SetBlobFilter(l *Link, s any, create func() BlobFilter) { l.blobFilters = blobFilters{s, create} }

// BlobFilterer does the same as [SetBlobFilter], for a storage of a private type that has no link of its own.
type BlobFilterer interface{ NewBlobFilter() BlobFilter }

// NewBlobFilter returns a filter for s, or nil. The result is nil for a wrapper, which may keep blobs elsewhere. S is
// as for [Of].
func NewBlobFilter[S any](s S) BlobFilter {
	if filterer, ok := any(s).(BlobFilterer); ok {
		return filterer.NewBlobFilter()
	}
	l := Of(s)
	if l == nil || l.blobFilters.owner != any(s) {
		return nil
	}
	return l.blobFilters.create()
}
