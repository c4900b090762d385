package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/openargs"
)

// privateAPI is the result of opening.Private[*Storage].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// OpenSource opens a file read-only, and checks its reads against the sums beside it. A block that fails is rebuilt from
// peers for the reader. If that is impossible, its transactions get the damage mark.
func (privateAPI) OpenSource(ctx context.Context, path, blobDir string, peers heal.Peers) (*Storage, error) {
	return Open(openargs.WithPeers(ctx, sourcePeers{peers}), path, Options{ReadOnly: true, BlobDir: blobDir})
}

// OpenBlobFiles opens only the blobs of the file at path, which may be lost or in use.
func (privateAPI) OpenBlobFiles(ctx context.Context, path, blobDir string) (*blobstore.Files, error) {
	foreign := false
	if a, err := openAudit(ctx, path, blobDir, nil); err == nil {
		foreign, _ = a.ForeignBlobSums(), a.Close() // only read
	}
	return blobstore.OpenFiles(ctx, path, blobDir, foreign)
}
