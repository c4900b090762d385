package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/format/blobdir"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// offerBlobList lets a transaction or a copy that has no access to the blobs find out which revisions have one (rule E9).
func (s *Storage) offerBlobList(blobDir string) {
	if !s.readOnly && blobDir == "" && !exists(s.path+blobdir.SumsSuffix) { // nothing can create it while s is open
		return
	}
	txlink.SetBlobList(&s.txLink, func(_ context.Context, oid, tid uint64) (bool, error) {
		return blobstore.IsListed(s.path, blobstore.Name{OID: storage.OID(oid), TID: storage.TID(tid)}), nil
	})
}
