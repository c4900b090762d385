package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
)

// NewBlobFilter implements [txlink.BlobFilterer].
func (t *rewindTxn) NewBlobFilter() txlink.BlobFilter { return t.m.newBlobFilter() }

// newBlobFilter returns a filter that excludes what those of all in-sync backends exclude, because a backend can have
// lost the directory of an object (rule E9). It returns nil if a backend has no filter.
// The backups need none, because [Mirror.OpenBlob] asks them only for records that no caller passes to a filter.
func (m *Mirror) newBlobFilter() txlink.BlobFilter {
	var filters []txlink.BlobFilter
	for _, s := range m.view.Load().sessions {
		filter := s.replica.NewBlobFilter()
		if filter == nil {
			return nil
		}
		filters = append(filters, filter)
	}
	if len(filters) == 0 {
		return nil
	}
	return func(ctx context.Context, oid uint64) (mayHave bool) {
		for _, filter := range filters { // all are asked, so that they list their directories at the same object
			mayHave = filter(ctx, oid) || mayHave
		}
		return mayHave
	}
}
