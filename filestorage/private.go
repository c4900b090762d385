package filestorage

import (
	"context"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// privateAPI is the result of opening.Private[*Storage].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// OpenBlobFiles opens only the blobs of the file at path, which may be lost or in use.
func (privateAPI) OpenBlobFiles(ctx context.Context, path, blobDir string) (*blobstore.Files, error) {
	foreign := false
	if a, err := openAudit(ctx, path, blobDir, nil); err == nil {
		foreign, _ = a.ForeignBlobSums(), a.Close() // only read
	}
	return blobstore.OpenFiles(ctx, path, blobDir, foreign)
}
