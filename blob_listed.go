package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
)

// listsBlob implements txlink.BlobList, for a mirror that has no blobs because a backend lacks its blob directory.
func (m *Mirror) listsBlob(ctx context.Context, oid, tid uint64) (bool, error) {
	for _, s := range m.view.Load().sessions {
		list := s.replica.BlobList()
		if list == nil {
			continue
		}
		lookUp := func(ctx context.Context) (bool, error) { return list(ctx, oid, tid) }
		listed, err := deadline.Call(ctx, m.detached(m.readTimeout()), lookUp)
		if listed || err != nil {
			return listed, err
		}
	}
	return false, nil
}
