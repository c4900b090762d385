package filestorage

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Backend returns a mirror backend that opens a [*Storage] at path with opts. The file's directory
// must exist. A missing file or blob directory is created, unless the mirror has recorded the
// backend as in sync (see [storage.MustExist]), so an unmounted disk is never taken for an empty
// database. They are not created either beside an unfinished restore, or where the mirror has seen
// a disk that is no longer mounted, until raidstorage.Mirror.Recover is called.
//
// The backend's Identity consists of path and opts.BlobDir as given, and a mirror does not trust a
// backend whose identity has changed. To be able to move a database, use relative paths or set
// Identity yourself. (zeoraid records paths relative to the state directory.)
func Backend(name, path string, opts Options) storage.Backend {
	identity := "file " + filepath.ToSlash(filepath.Clean(path))
	if opts.BlobDir != "" {
		identity += " with blobs in " + filepath.ToSlash(filepath.Clean(opts.BlobDir))
	}
	place, err := filepath.Abs(path)
	if err != nil {
		place = path
	}
	open := func(ctx context.Context) (storage.Storage, error) {
		opts, args := opts, openargs.Of(ctx)
		found, err := placement.Check(args.Placement, path, opts.BlobDir)
		args.Report(found)
		if err != nil {
			return nil, err
		}
		if storage.MustExist(ctx) {
			opts.MustExist = true
			if err := requireBlobDir(path, opts.BlobDir); err != nil {
				return nil, err
			}
		}
		s, err := Open(ctx, path, opts)
		if err != nil {
			return nil, err
		}
		return s, nil
	}
	return storage.Backend{Name: name, Open: open, Identity: identity, Place: place, Local: true, Err: opts.validate(path)}
}

// requireBlobDir returns an error if the file at path exists and its blob directory is missing or
// empty. Open would initialize a new directory there, although its disk may only be unmounted.
func requireBlobDir(path, dir string) error {
	if _, err := os.Stat(path); err != nil || dir == "" {
		return nil // Open reports a missing file
	}
	missing, err := blobdir.IsNew(dir)
	if err != nil || !missing {
		return err
	}
	return fmt.Errorf("the blob directory %s is missing or empty; mount its disk or, only if its blobs are permanently lost, run: mkdir -p %s && printf bushy > %s",
		dir, plaintext.Typed(dir), plaintext.Typed(filepath.Join(dir, blobdir.Marker)))
}
