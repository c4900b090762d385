package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// newBlobFilter returns the filter for a transaction, or nil. A mirror with backups has none, because they may have a
// blob whose directory every backend has lost (rule V9), and only the replaced record shows whether to ask them.
func (m *Mirror) newBlobFilter() txlink.BlobFilter {
	if len(m.archives()) > 0 {
		return nil
	}
	return m.filterOfBackends()
}

// NewBlobFilter implements [txlink.BlobFilterer]. A rewind has the records, and filters none that a backup may serve.
func (t *rewindTxn) NewBlobFilter() txlink.BlobFilter { return t.m.filterOfBackends() }

// filterOfBackends returns a filter that excludes what those of all in-sync backends exclude, because a backend can have
// lost the directory of an object (rule E9). It returns nil if a backend has no filter.
func (m *Mirror) filterOfBackends() txlink.BlobFilter {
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
