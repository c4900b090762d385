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

// BlobFilterer takes the place of [Hooks.NewBlobFilter] in a type that has no link of its own.
type BlobFilterer interface{ NewBlobFilter() BlobFilter }

// NewBlobFilter returns a filter for s, or nil. S is as for [Of].
func NewBlobFilter[S any](s S) BlobFilter {
	if filterer, ok := any(s).(BlobFilterer); ok {
		return filterer.NewBlobFilter()
	}
	if h := Of(s).load(); h != nil && h.NewBlobFilter != nil && h.owner == any(s) {
		return h.NewBlobFilter()
	}
	return nil
}

// BlobList reports whether the sums beside a data file list a blob for the revision of oid in transaction tid.
type BlobList func(ctx context.Context, oid, tid uint64) (bool, error)

// BlobListOf returns the list of the storage of l, or nil. l may be nil.
func BlobListOf(l *Link) BlobList {
	if h := l.load(); h != nil {
		return h.BlobList
	}
	return nil
}

// Has calls list, unless that is nil.
func (list BlobList) Has(ctx context.Context, oid, tid uint64) (bool, error) {
	if list == nil {
		return false, nil
	}
	return list(ctx, oid, tid)
}
